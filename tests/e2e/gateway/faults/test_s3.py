"""The `s3` preset under faults, with boto3, the AWS CLI and rclone against SeaweedFS."""

import pytest

from ..collisions.conftest import s3 as s3
from ..collisions.s3_clients import boto3
from ..collisions.s3_store import writes
from ..presets.exec_support import operations
from .comparison import compare, observe
from .injector import NETWORK_FAULTS, error, matching

pytestmark = pytest.mark.matrix


def s3_error(status, code, headers=None, *, lands=False):
    body = f'<?xml version="1.0"?>\n<Error><Code>{code}</Code><Message>Injected</Message></Error>'
    return error(status, body.encode(), {"Content-Type": "application/xml", **(headers or {})}, lands=lands)


REGION = {"x-amz-bucket-region": "us-east-1"}
WITHOUT_EFFECT = {
    code: s3_error(status, code, REGION)
    for status, codes in {
        301: "PermanentRedirect",
        307: "TemporaryRedirect",
        400: "RequestTimeout BadDigest Throttling ExpiredToken",
        403: "AccessDenied RequestTimeTooSkewed",
        409: "OperationAborted ConditionalRequestConflict",
        501: "NotImplemented",
        503: "SlowDown",
    }.items()
    for code in codes.split()
}
AMBIGUOUS = NETWORK_FAULTS | {
    "InternalError": s3_error(500, "InternalError"),
    "InternalError-after-landing": s3_error(500, "InternalError", lands=True),
}
# A copy and a multipart completion send their status before they do the work.
IN_A_200 = {f"200-{code}": s3_error(200, code) for code in ("SlowDown", "InternalError")}
FAULTS = WITHOUT_EFFECT | AMBIGUOUS | IN_A_200


def program(source):
    return boto3(f"""from botocore.config import Config
s3 = boto3.client("s3", config=Config(read_timeout=TIMEOUT))
key = dict(Bucket="BUCKET", Key="KEY")
{source}""")


AWS = "aws --cli-read-timeout=TIMEOUT s3"
# Each command, and the content that it leaves at KEY.
COMMANDS = {
    "put": (program('s3.put_object(**key, Body=b"ours")'), b"ours"),
    "edit": (program('s3.get_object(**key); s3.put_object(**key, Body=b"ours")'), b"ours"),
    "copy": (program('s3.copy_object(**key, CopySource="BUCKET/source")'), b"ours"),
    "complete": (
        program("""upload = key | dict(UploadId=s3.create_multipart_upload(**key)["UploadId"])
part = dict(PartNumber=1, ETag=s3.upload_part(**upload, PartNumber=1, Body=b"ours")["ETag"])
s3.complete_multipart_upload(**upload, MultipartUpload=dict(Parts=[part]))"""),
        b"ours",
    ),
    "batch": (program('s3.delete_objects(Bucket="BUCKET", Delete={"Objects": [{"Key": "KEY"}]})'), None),
    "aws-cp": (f"{AWS} cp local s3://BUCKET/KEY", b"ours"),
    "aws-rm": (f"{AWS} rm s3://BUCKET/KEY", None),
    "rclone": ("rclone --timeout=TIMEOUTs copyto local s3:BUCKET/KEY", b"ours"),
}


def cases(commands, faults):
    return [f"{command} {fault}" for command in commands for fault in faults]


def run_both_ways(s3, case):
    """Compare a command's outcomes. Under `exec`, it writes the key `fenced`."""
    command, name = case.split()
    (line, content), fault, store = COMMANDS[command], FAULTS[name], s3.store
    line = "AWS_MAX_ATTEMPTS=10 " + line.replace("TIMEOUT", "2" if fault.stalls else "50")
    store.relay.stall_s = 3
    store.put("source", b"ours")

    def run(shell, key):
        store.put(key, b"start")
        shell.save("local", b"ours")
        injection = store.relay.inject(fault, writes(key))
        process = shell.start(line.replace("KEY", key))
        # In a bucket with versions, every accepted copy would remain as one.
        outcome = observe(process, injection, lambda: len(store.relay.accepted(writes(key))))
        assert store.get(key) == (content if outcome.effects else b"start")
        return outcome

    direct, fenced = run(s3.direct(), "direct"), run(s3.under_exec(), "fenced")
    compare(direct, fenced)
    # A second copy leaves the same content, so that recovery is safe too.
    assert fenced.succeeded or not direct.succeeded, fenced.output


@pytest.mark.parametrize(
    "case",
    cases(COMMANDS, AMBIGUOUS) + cases(["copy", "complete"], ["200-InternalError"]),
)
def test_a_write_of_unknown_outcome_does_no_worse_under_exec(s3, case):
    run_both_ways(s3, case)


@pytest.mark.parametrize(
    "case",
    cases(["put"], WITHOUT_EFFECT)
    + cases(["edit", "batch", "aws-cp", "rclone"], ["SlowDown", "RequestTimeout"])
    + cases(["edit"], ["ConditionalRequestConflict"])
    + cases(["copy", "complete"], ["200-SlowDown"]),
)
def test_an_error_without_effect_holds_back_neither_its_retry_nor_the_next_write(s3, tenant, case):
    s3.options += "\nsettle_ms = 3600000"
    run_both_ways(s3, case)
    assert "unknown" not in [each["state"] for each in operations(tenant)]
    rival = s3.rival_run()
    if s3.store.get("fenced") is not None:
        rival.get("fenced")
    rival.put("fenced", b"next")


@pytest.mark.parametrize("name", ["lost-request", "lost-response", "InternalError"])
def test_the_bucket_creation_before_an_upload_does_no_worse_under_exec(s3, name):
    def run(shell, key):
        shell.save("local", b"ours")
        injection = s3.store.relay.inject(FAULTS[name], matching("PUT", r"^/[^/]+/?$"))
        process = shell.start(f"rclone copyto local s3,no_check_bucket=false:BUCKET/{key}")
        return observe(process, injection, lambda: len(s3.store.relay.accepted(writes(key))))

    compare(run(s3.direct(), "direct"), run(s3.under_exec(), "fenced"))


@pytest.mark.parametrize("case", cases(["put", "complete"], ["lost-response", "InternalError"]))
def test_the_next_write_does_not_wait_once_no_copy_can_still_land(s3, case):
    s3.options += "\nsettle_ms = 3600000"
    run_both_ways(s3, case)
    s3.rival_run().put("fenced", b"next")


def test_a_wrong_key_at_the_gateway_is_reported_as_the_gateways(s3):
    s3.key_id = "AKIDUNKNOWN"
    finished = s3.under_exec().attempt(boto3('s3.put_object(Bucket="BUCKET", Key="a")'))
    assert finished.returncode and "the gateway's credential" in finished.stderr, finished.stderr
