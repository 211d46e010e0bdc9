"""Records what the S3 clients send when they use SeaweedFS directly."""

import re

import pytest

from .recorder import Recorder, check_recording
from .s3_clients import LARGE_BYTES, boto3, delta_append, polars, tofu_module
from .s3_store import CONDITIONS

HEADERS = (*CONDITIONS, "range", "x-amz-copy-source", "x-amz-copy-source-if-match", "x-amz-copy-source-range")
REPLACEMENTS = {
    r"uploadId=[^&]+": "uploadId=UPLOAD",
    r"[0-9a-f]{64}": "ID",
    r"data/[0-9a-f]{2}/": "data/00/",
    r"[0-9a-f]{32}(-\d+)?": "ETAG",
    r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}": "UUID",
}
# Each of these starts with the objects and the local files of `reset`.
FILE_COMMANDS = [
    "aws s3 cp s3://BUCKET/site/a a",
    "aws s3 cp s3://BUCKET/site/a -",
    "aws s3 cp site/a s3://BUCKET/site/a",
    "aws s3 cp s3://BUCKET/site/a s3://BUCKET/site/b",
    "aws s3 mv s3://BUCKET/site/a s3://BUCKET/site/b",
    "aws s3 sync s3://BUCKET/site empty",
    "aws s3 sync site s3://BUCKET/site",
    "aws s3 sync --delete site s3://BUCKET/site",
    "aws s3 rm s3://BUCKET/site/a",
    "aws s3 rm --recursive s3://BUCKET/site",
    "aws s3 ls s3://BUCKET/site/",
    "aws s3 ls --recursive s3://BUCKET/site/",
    "aws s3 cp large s3://BUCKET/large",
    "aws s3 cp s3://BUCKET/large large",
    "aws s3 cp s3://BUCKET/large s3://BUCKET/copy",
    "rclone copyto s3:BUCKET/site/a b",
    "rclone copyto site/a s3:BUCKET/site/a",
    "rclone moveto s3:BUCKET/site/a s3:BUCKET/site/c",
    "rclone sync site s3:BUCKET/site",
    "rclone deletefile s3:BUCKET/site/a",
]
OBJECT = 'Bucket="BUCKET", Key="site/a"'
PROGRAMS = {
    "boto3 get_object": boto3(f"s3.get_object({OBJECT})"),
    "boto3 put_object": boto3(f's3.put_object({OBJECT}, Body=b"new")'),
    "boto3 download_file": boto3(f's3.download_file({OBJECT}, Filename="a")'),
    "boto3 download_file (missing)": boto3('s3.download_file("BUCKET", "site/missing", "a")') + " || true",
    "boto3 delete_objects": boto3(
        's3.delete_objects(Bucket="BUCKET", Delete={"Objects": [{"Key": "site/a"}, {"Key": "site/b"}]})'
    ),
    "polars write_parquet": polars('pl.DataFrame({"n": [1]}).write_parquet("s3://BUCKET/small.parquet")'),
    "polars read_parquet": polars('pl.read_parquet("s3://BUCKET/small.parquet")'),
    "polars write_parquet (large)": polars(
        'pl.select(n=pl.int_range(100_000).hash()).write_parquet("s3://BUCKET/large.parquet")'
    ),
    "polars read_parquet (large)": polars('pl.read_parquet("s3://BUCKET/large.parquet")'),
    "tofu init": "tofu init",
    "tofu apply (first)": "tofu apply -auto-approve -var owner=a",
    "tofu apply": "tofu apply -auto-approve -var owner=b",
}
# These work in parallel on files of varying size, so only their distinct requests are kept, sorted.
UNORDERED = {
    "deltalake create": delta_append(0),
    "deltalake first append": delta_append(1),
    "deltalake append": delta_append(2),
    "restic init": "restic init",
    "restic backup": "restic backup site",
    "restic forget --prune": "restic forget --prune latest",
}


def reset(store, shell):
    for key in store.list_keys("site/"):
        store.delete(key)
    for key in ("site/a", "site/b"):
        store.put(key, b"old")
    shell.save("site/a", b"edited")


def distinct(requests):
    for request in requests:
        if "range" in request["headers"]:
            request["headers"]["range"] = re.sub(r"[1-9]\d*", "9", request["headers"]["range"])
    return sorted({str(request): request for request in requests}.values(), key=str)


@pytest.mark.long
def test_the_recording_is_current(s3):
    store, shell = s3.store, s3.direct()
    recorder = store.relay.default = Recorder(store.forward, HEADERS, {store.bucket: "bucket"} | REPLACEMENTS)
    shell.save(".aws/config", b"[default]\ns3 =\n  max_concurrent_requests = 1\n")
    shell.save("large", bytes(LARGE_BYTES))
    shell.save("main.tf", tofu_module(store.bucket))
    lines = {line.replace("BUCKET", "bucket"): line for line in FILE_COMMANDS}
    for name, line in (lines | PROGRAMS | UNORDERED).items():
        reset(store, shell)
        with recorder.command(f"{name} (unordered)" if name in UNORDERED else name) as requests:
            shell.run(line)
        # An object's content does not matter to the gateway.
        for request in (each for each in requests if each["method"] == "PUT"):
            for field in ("body", "body_base64", "body_bytes"):
                request.pop(field, None)
        if name in UNORDERED:
            requests[:] = distinct(requests)
    packages = '*(f"{name} {version(name)}" for name in ("awscli", "boto3", "polars", "deltalake"))'
    versions = shell.run(f"""
        python -c 'from importlib.metadata import version; print({packages}, sep="\\n")'
        for program in rclone restic tofu; do $program version | sed -n 1p | cut -d' ' -f1,2; done
        """)
    check_recording("s3", ", ".join(versions.splitlines()), recorder.commands)
