"""Writes that carry a condition, when a response is lost or an outside write races with them."""

import pytest

from harness.gateway import DROP, Reply

from ..presets.exec_support import operations
from .s3_clients import boto3
from .s3_store import writes

READ = 'etag = s3.get_object(**key)["ETag"]'
# Each prints the ETag that its client received.
PINNED = {
    "put": f'{READ}; print(s3.put_object(**key, Body=b"ours")["ETag"])',
    "copy": f'{READ}; print(s3.copy_object(**key, CopySource="BUCKET/source")["CopyObjectResult"]["ETag"])',
    "complete": f"""{READ}
upload = key | dict(UploadId=s3.create_multipart_upload(**key)["UploadId"])
part = dict(PartNumber=1, ETag=s3.upload_part(**upload, PartNumber=1, Body=b"ours")["ETag"])
print(s3.complete_multipart_upload(**upload, MultipartUpload=dict(Parts=[part]))["ETag"])""",
    "delete": f"{READ}; s3.delete_object(**key)",
}
WRITES = PINNED | {
    "if-match": f'{READ}; print(s3.put_object(**key, Body=b"ours", IfMatch=etag)["ETag"])',
    "if-none-match": 'print(s3.put_object(**key, Body=b"ours", IfNoneMatch="*")["ETag"])',
}


def program(source):
    return boto3(f'key = dict(Bucket="BUCKET", Key="a")\n{source}')


@pytest.fixture
def store(s3, kind):
    s3.store.put("source", b"ours")
    if kind != "if-none-match":
        s3.store.put("a", b"start")
    return s3.store


def states(tenant):
    return [each["state"] for each in operations(tenant) if each["action"] != "upload"]


def assert_landed(store, kind, etag):
    assert store.get("a") == (None if kind == "delete" else b"ours")
    if kind != "delete":
        assert etag.strip('"\n') == store.client.head_object(Bucket=store.bucket, Key="a")["ETag"].strip('"')


@pytest.mark.matrix
@pytest.mark.parametrize("kind", WRITES)
def test_a_write_whose_response_is_lost_succeeds(s3, store, tenant, kind):
    agent = s3.under_exec()
    store.lose_response(writes("a"))
    assert_landed(store, kind, agent.run(program(WRITES[kind])))
    assert all({"if-match", "if-none-match"} & set(each.headers) for each in store.received(writes("a")))
    assert states(tenant) == ["succeeded"]
    agent.run(program('s3.put_object(**key, Body=b"next")'))
    assert store.get("a") == b"next"


@pytest.mark.matrix
@pytest.mark.parametrize("kind", WRITES)
def test_a_write_that_is_lost_on_its_way_is_sent_again(s3, store, tenant, kind):
    store.intercept(writes("a"), lambda _: DROP)
    assert_landed(store, kind, s3.under_exec().run(program(WRITES[kind])))
    assert states(tenant) == ["succeeded"]


@pytest.mark.matrix
@pytest.mark.parametrize("kind", WRITES)
def test_a_write_that_landed_and_was_replaced_is_not_reported_as_rejected(s3, store, tenant, kind):
    store.lose_response(writes("a"), meanwhile=lambda: store.put("a", b"theirs"))
    finished = s3.under_exec().attempt(f"AWS_MAX_ATTEMPTS=1 {program(WRITES[kind])}")
    assert store.get("a") == b"theirs"
    assert "PreconditionFailed" not in finished.stderr and "stale_version" not in finished.stderr
    assert states(tenant) == ["unknown"]


@pytest.mark.matrix_except("put")
@pytest.mark.parametrize("kind", PINNED)
def test_an_outside_write_just_after_the_check_survives(s3, store, kind):
    def overtake(request):
        store.put("a", b"theirs")
        return store.forward(request)

    store.intercept(writes("a"), overtake)
    finished = s3.under_exec().attempt(program(WRITES[kind]))
    assert store.get("a") == b"theirs"
    assert finished.returncode != 0 and "stale_version" in finished.stderr, finished.stderr


@pytest.mark.matrix
@pytest.mark.parametrize("kind", ["put", "delete"])
def test_a_store_that_refuses_the_condition_gets_the_write_without_it(s3, store, tenant, kind):
    refusal = Reply(501, b"<Error><Code>NotImplemented</Code></Error>")
    store.relay.default = lambda request: refusal if "if-match" in request.headers else store.forward(request)
    assert_landed(store, kind, s3.under_exec().run(program(WRITES[kind])))
    assert [each["check"]["skipped"] for each in operations(tenant) if each["state"] == "succeeded"] == [
        ["pin"]
    ]


@pytest.mark.matrix
def test_a_lost_refusal_does_not_grant_a_lock_file_with_equal_content(s3):
    agent = s3.under_exec()
    release = s3.store.pause_after(
        lambda request: request.method == "HEAD",
        lambda: agent.start(program(f's3.head_bucket(Bucket="BUCKET"); {WRITES["if-none-match"]}')),
    )
    s3.rival_run().put("a", b"ours")
    s3.store.lose_response(writes("a"))
    assert release().wait() != 0
    assert len(s3.store.received(writes("a"))) >= 2
