"""The programs in docs/guides/gateway-jobs.md."""

from contextlib import closing

import pytest

from harness import LocalCluster, wait_until

from ..pages import blocks
from . import runs


@pytest.fixture(scope="module")
def local_cluster(project, binaries):
    with closing(LocalCluster(project, binaries, "--sample")) as cluster:
        wait_until("the gateway listens", (cluster.directory / "gateway.url").exists)
        yield cluster


@pytest.mark.matrix
@runs("announce.py")
def test_the_job_needs_only_the_sample_store(guide):
    guide.run("announce.py", command=blocks("guides/gateway-jobs.md", "sh")[0])
    assert guide.shell("ringfence exec -- curl -sf https://notes.test/news") == "Version 7 is out."
