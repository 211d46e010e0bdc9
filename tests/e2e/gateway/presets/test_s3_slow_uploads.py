"""The AWS CLI sends an upload once, even if forwarding it takes longer than its idle limit."""

import random
from contextlib import closing
from urllib.parse import urlsplit

import pytest

from ..transparent.support import MIB
from .seaweedfs import aws_program
from .slow_link import SlowLink


@pytest.mark.parametrize(
    ("size_mib", "options"),
    [
        pytest.param(7, ["--cli-read-timeout=5"], marks=pytest.mark.matrix, id="one-request"),
        pytest.param(120, [], marks=pytest.mark.long, id="parts"),
    ],
)
def test_an_object_crosses_a_slow_link_once(
    seaweedfs, make_gateway, launch, tenant, tmp_path, cleanup, size_mib, options
):
    bucket, port = tenant.name, urlsplit(seaweedfs.url).port
    seaweedfs.client.create_bucket(Bucket=bucket)
    cleanup.callback(seaweedfs.client.delete_bucket, Bucket=bucket)
    link = cleanup.enter_context(closing(SlowLink(port)))
    config = seaweedfs.gateway_config("").replace(f":{port}", f":{link.port}")
    gateway = make_gateway(config, seaweedfs.gateway_files)
    (file := tmp_path / "large").write_bytes(random.Random(0).randbytes(size_mib * MIB))

    command = [aws_program("aws"), "s3", "cp", "--no-progress", file, f"s3://{bucket}/large", *options]
    copy = launch(gateway, command, env={"AWS_MAX_ATTEMPTS": 1})
    assert copy.wait(400) == 0, copy.stderr
    assert link.uploaded // MIB == size_mib and seaweedfs.read(bucket, "large") == file.read_bytes()
