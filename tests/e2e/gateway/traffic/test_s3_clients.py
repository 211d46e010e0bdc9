"""S3 clients that ignore the proxy variables write through the gateway."""

from contextlib import closing

import pytest

from harness.selection import in_ci

from ..collisions.s3_store import Moto
from ..presets.exec_support import operations
from ..presets.github_stripe_support import installed
from ..presets.seaweedfs import HOST
from .clients import python
from .s3_upstream import FILES, s3_config

# Each program takes an endpoint and a bucket, writes "hello" to the key `a`, and prints what it reads there.
START = "import sys\nendpoint, bucket = sys.argv[1:]\n"
PYARROW = """
from pyarrow import fs
store = {}
with store.open_output_stream(bucket + "/a") as file:
    file.write(b"hello")
print(store.open_input_file(bucket + "/a").read().decode(), end="")
"""
PROGRAMS = {
    "pyarrow-uri": PYARROW.format("fs.FileSystem.from_uri(f's3://{bucket}?region=us-east-1')[0]"),
    "pyarrow-constructor": PYARROW.format("fs.S3FileSystem(endpoint_override=endpoint)"),
    "minio": """
import io, minio
scheme, host = endpoint.split("://")
store = minio.Minio(host, "own", "own", secure=scheme == "https")
store.put_object(bucket, "a", io.BytesIO(b"hello"), 5)
print(store.get_object(bucket, "a").read().decode(), end="")
""",
}
CLIENTS = (*PROGRAMS, "s3cmd")
SITE = f"https://{HOST}"


@pytest.fixture(scope="module")
def moto(tmp_path_factory):
    with closing(Moto(tmp_path_factory.mktemp("moto"))) as server:
        yield server.wait_ready()


@pytest.fixture
def gateway(make_gateway, moto):
    return make_gateway(s3_config(moto.url), FILES)


@pytest.fixture
def round_trip(moto, tenant, home):
    """Return a client's command, for a bucket with the tenant's name."""
    moto.client.create_bucket(Bucket=tenant.name)

    def command(client, endpoint):
        if client in PROGRAMS:
            return [*python(START + PROGRAMS[client]), endpoint, tenant.name]
        scheme, host = endpoint.split("://")
        buckets = f"%(bucket)s.{host}" if host == HOST else host
        settings = f"host_base = {host}\nhost_bucket = {buckets}\nuse_https = {scheme == 'https'}"
        (home / ".s3cfg").write_text(f"[default]\naccess_key = own\nsecret_key = own\n{settings}\n")
        script = 'printf hello >a && "$0" --quiet put a "$1" && "$0" --quiet get "$1" -'
        return ["sh", "-c", script, installed("clients", "bin/s3cmd"), f"s3://{tenant.name}/a"]

    return command


def stored(moto, tenant):
    return [each["Key"] for each in moto.client.list_objects_v2(Bucket=tenant.name).get("Contents", [])]


def puts(tenant):
    return [each["state"] for each in operations(tenant) if each["action"] == "put"]


@pytest.mark.matrix
@pytest.mark.parametrize("client", CLIENTS)
def test_a_client_writes_through_the_gateway(session, gateway, round_trip, moto, tenant, client):
    assert session(gateway).output(*round_trip(client, SITE)) == "hello"
    assert (stored(moto, tenant), puts(tenant)) == (["a"], ["succeeded"])


@pytest.mark.parametrize("client", in_ci(CLIENTS, "pyarrow-uri"))
def test_the_store_s_own_address_leads_to_the_gateway(session, gateway, round_trip, moto, tenant, client):
    command = session(gateway, "--allow", f"files/{tenant.name}/b", env={"AWS_ENDPOINT_URL": moto.url})
    assert command.run(*round_trip(client, moto.url)).returncode != 0
    assert "outside_allowance" in command.process.stderr and stored(moto, tenant) == []


@pytest.mark.matrix
@pytest.mark.parametrize("client", CLIENTS)
def test_another_store_is_reached_directly(session, make_gateway, upstream, round_trip, moto, tenant, client):
    command = session(make_gateway(s3_config(upstream.url), FILES), env={"AWS_ENDPOINT_URL": moto.url})
    assert command.output(*round_trip(client, moto.url)) == "hello"
    assert (stored(moto, tenant), puts(tenant), upstream.requests) == (["a"], [], [])


@pytest.mark.matrix
def test_pyarrow_s_file_system_keeps_its_type(session, gateway):
    source = f"""
import pickle
from pyarrow import fs
class Own(fs.S3FileSystem): pass
made, own = (kind(endpoint_override="{SITE}") for kind in (fs.S3FileSystem, Own))
copy = pickle.loads(pickle.dumps(made))
assert all(isinstance(each, fs.S3FileSystem) for each in (made, own, copy)) and copy == made
assert isinstance(own, Own) and not isinstance(made, Own)
assert not isinstance(fs.LocalFileSystem(), fs.S3FileSystem)
"""
    session(gateway).output(*python(source))
