"""The `s3` preset forwards the valid requests of S3's API and of other stores' clients, to a mock."""

from urllib.parse import urlencode

import pytest
from botocore.serialize import create_serializer
from botocore.session import Session
from botocore.utils import ArgumentGenerator

from approvals.rules.tenant import Run
from harness.gateway import Reply

from .exec_support import operations
from .seaweedfs import ACCESS_KEY_ID, REGION, SECRET_KEY

# These belong to directory buckets and Object Lambda. A session's credential would bypass the gateway.
UNSUPPORTED = {"CreateSession", "RenameObject", "WriteGetObjectResponse"}
VALUES = {"CopySource": "Bucket/source", "RenameSource": "Bucket/source", "Prefix": "site/", "PartNumber": 1}


@pytest.fixture
def send(make_gateway, upstream, tenant):
    files = 'access_key_id_file = "id", secret_file = "secret"'
    config = f"""
        [upstreams.files]
        preset = "s3"
        url = "{upstream.url}"
        auth = {{ type = "aws_sigv4", region = "{REGION}", service = "s3", {files} }}"""
    gateway = make_gateway(config, {"id": ACCESS_KEY_ID, "secret": SECRET_KEY})
    upstream.default = Reply(200)
    # Several operations read and write the same setting, which in one run would look like parallel tasks.
    return lambda method, target, body=b"", headers=None: gateway.request(
        Run(tenant).api, method, f"/files{target}", body, "", headers
    )


def request_of(operation):
    """Return the method, target, body and headers of a request that sets every parameter."""
    skeleton = ArgumentGenerator(use_member_names=True).generate_skeleton(operation.input_shape)
    values = {name: VALUES.get(name, value) for name, value in skeleton.items()}
    request = create_serializer("rest-xml", False).serialize_to_request(values, operation)
    # The SDKs for Go, JavaScript and Rust add `x-id` to some operations.
    query = urlencode({**request["query_string"], "x-id": operation.name})
    target = request["url_path"] + ("&" if "?" in request["url_path"] else "?") + query
    headers = {name: str(value) for name, value in request["headers"].items() if name != "Content-Length"}
    return request["method"], target, request["body"] or b"", headers


@pytest.mark.matrix
def test_every_operation_in_botocores_model_arrives_unchanged(send, upstream):
    model, refused = Session().get_service_model("s3"), {}
    for name in model.operation_names:
        method, target, body, headers = request_of(model.operation_model(name))
        response = send(method, target, body, headers)
        if not response.is_success:
            refused[name] = response.text
            continue
        [received] = [each for each in upstream.requests if (each.method, each.path) == (method, target)]
        assert (received.body, {key: received.headers.get(key) for key in headers}) == (body, headers), name
    assert refused.keys() == UNSUPPORTED, refused


def test_the_name_of_an_operation_does_not_change_its_action(send, tenant):
    assert send("PUT", "/one?x-id=CreateBucket").is_success
    assert send("DELETE", "/two?x-id=DeleteBucket").is_success
    assert {each["action"] for each in operations(tenant)} == {"create_bucket", "delete_bucket"}


@pytest.mark.matrix
def test_listings_with_the_parameters_of_minio_and_ceph_are_forwarded(send):
    for parameter in ("metadata", "allow-unordered"):
        assert send("GET", f"/bucket?list-type=2&prefix=site/&{parameter}=true").is_success


def test_minios_headers_are_forwarded_unless_they_widen_the_effect(send):
    assert send("PUT", "/bucket/a", headers={"X-Minio-Source-Mtime": "2024-01-01T00:00:00Z"}).is_success
    assert send("DELETE", "/bucket/a", headers={"X-Minio-Force-Delete": "true"}).status_code == 400


def test_a_batch_delete_may_have_empty_elements_but_no_deep_nesting(send):
    objects = "".join(f"<Object><Key>{number}</Key><VersionId /></Object>" for number in range(20))
    assert send("POST", "/bucket?delete", f"<Delete>{objects}</Delete>".encode()).is_success
    nested = '<Object a="/>">' * 20 + "<Key>a</Key>" + "</Object>" * 20
    assert send("POST", "/bucket?delete", f"<Delete>{nested}</Delete>".encode()).status_code == 400


def test_an_accepted_restore_has_succeeded(send, upstream, tenant):
    upstream.default = Reply(202)
    assert send("POST", "/bucket/a?restore", b"<RestoreRequest/>").status_code == 202
    assert ([each["state"] for each in operations(tenant)], len(upstream.writes)) == (["succeeded"], 1)


def test_a_batch_delete_with_one_throttled_key_has_had_an_effect(send, upstream, tenant):
    results = "<Deleted><Key>a</Key></Deleted><Error><Key>b</Key><Code>SlowDown</Code></Error>"
    upstream.default = Reply(200, f"<DeleteResult>{results}</DeleteResult>".encode())
    objects = "".join(f"<Object><Key>{key}</Key></Object>" for key in "ab")
    assert results in send("POST", "/bucket?delete", f"<Delete>{objects}</Delete>".encode()).text
    assert [each["state"] for each in operations(tenant)] == ["succeeded"]


@pytest.mark.matrix
def test_metadata_in_utf_8_is_signed(send, upstream):
    assert send("PUT", "/bucket/a", headers={"x-amz-meta-title": "caf\u00e9".encode()}).is_success
    assert "x-amz-meta-title" in upstream.writes[0].headers["authorization"]
