"""The AWS CLI, with moto's S3 server as the upstream."""

import json
from contextlib import ExitStack

import httpx
import pytest

from harness import Process, reserve_port

from ..http_support import AWS_FILES, SECRET, aws_auth
from .support import TOOLS, holder, run_client, wait_ready

PROGRAMS = TOOLS / "aws/bin"
CONTENT = b"the only copy\n"
CHECKSUMS = ["x-amz-checksum-*", "x-amz-sdk-checksum-algorithm"]
ROUTES = "".join(
    f"""
    [[upstreams.s3.routes]]
    method = "{method}"
    path = "/{{bucket}}/{{*key}}"
    resource = "s3/{{bucket}}/{{key}}"
    action = "{method.lower()}"
    key_optional = true
    """
    for method in ("GET", "PUT", "DELETE")
)


@pytest.fixture(scope="module")
def moto(tmp_path_factory):
    """A client with direct access."""
    assert (PROGRAMS / "moto_server").exists(), "moto is missing; run `scripts/setup aws`"
    directory, port = tmp_path_factory.mktemp("moto"), reserve_port()
    command = [PROGRAMS / "moto_server", "--host", "127.0.0.1", "--port", port]
    with ExitStack() as stack:
        server = Process(
            command, directory / "server", {"HOME": str(directory), "AWS_EC2_METADATA_DISABLED": "true"}
        )
        stack.callback(server.kill)
        # moto selects the service by the credential's scope, and does not check the signature.
        headers = {"Authorization": "AWS4-HMAC-SHA256 Credential=test/20250101/us-east-1/s3/aws4_request"}
        client = httpx.Client(
            base_url=f"http://127.0.0.1:{port}", headers=headers, timeout=60, trust_env=False
        )
        stack.enter_context(client)
        wait_ready(server, lambda: client.get("/").is_success)
        yield client


@pytest.fixture
def bucket(moto, tenant):
    moto.put(f"/{tenant.name}").raise_for_status()
    moto.put(f"/{tenant.name}/source", content=CONTENT).raise_for_status()
    return tenant.name


@pytest.fixture
def stored(moto, bucket):
    """Return an object's content, or None."""

    def read(key):
        response = moto.get(f"/{bucket}/{key}")
        return None if response.status_code == 404 else response.raise_for_status().content

    return read


@pytest.fixture
def connect(moto, make_gateway, tenant, tmp_path):
    """Return the CLI, for a gateway that declares the given headers."""
    run = holder(tenant, f"s3/{tenant.name}/**")

    def start(*headers):
        config = f"""
            [upstreams.s3]
            mode = "explicit"
            url = "{moto.base_url}"
            auth = {aws_auth()}
            version = {{ source = "header", required = false }}
            headers = {json.dumps(headers)}
            {ROUTES}"""
        gateway = make_gateway(config, {"secret": SECRET, **AWS_FILES})
        return lambda *args: run_client(
            tmp_path,
            PROGRAMS / "aws",
            f"--endpoint-url={gateway.url}/s3",
            *args,
            AWS_ACCESS_KEY_ID="agent",
            AWS_SECRET_ACCESS_KEY="unused",
            AWS_SESSION_TOKEN=run.api.token,
            AWS_DEFAULT_REGION="eu-west-1",
            AWS_EC2_METADATA_DISABLED="true",
            AWS_MAX_ATTEMPTS="1",
        )

    return start


@pytest.mark.matrix
def test_upload_keeps_its_metadata_or_fails(connect, moto, bucket, stored, tmp_path):
    (tmp_path / "file").write_bytes(CONTENT)
    upload = ("s3", "cp", "file", f"s3://{bucket}/a b+c", "--metadata=owner=ops", "--cache-control=no-store")
    for declared in (["x-amz-meta-*"], ["cache-control"]):
        assert connect(*CHECKSUMS, *declared)(*upload).returncode != 0
        assert stored("a b+c") is None

    aws = connect(*CHECKSUMS, "x-amz-meta-*", "cache-control")
    for command in (upload, ("s3", "cp", f"s3://{bucket}/a b+c", "copy")):
        finished = aws(*command)
        assert finished.returncode == 0, finished.stderr
    headers = moto.head(f"/{bucket}/a b+c").headers
    assert (headers["x-amz-meta-owner"], headers["cache-control"]) == ("ops", "no-store")
    assert (tmp_path / "copy").read_bytes() == CONTENT
