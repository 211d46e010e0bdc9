"""The programs in docs/guides/assignments.md."""

import json
from contextlib import closing

import pytest

from harness import wait_until

from ..pages import blocks
from . import runs
from .cluster import LocalCluster

PAGE = "guides/assignments.md"


@pytest.fixture(scope="module")
def local_cluster(project, binaries):
    with closing(LocalCluster(project, binaries, "--sample")) as cluster:
        wait_until("the gateway listens", (cluster.directory / "gateway.url").exists)
        yield cluster


@runs("announce.py")
def test_first_job_needs_only_the_sample_store(guide):
    guide.run("announce.py", command=blocks(PAGE, "sh")[0])
    assert guide.shell("ringfence exec -- curl -sf https://notes.test/news") == "Version 7 is out."


def test_worker_has_at_most_15_lines(page_programs):
    assert len(page_programs["worker.py"].code.splitlines()) <= 15


@runs("shop.py", "worker.py", "undo.py", "review.py", "reword.py", "fallback.py", "redraft.py")
@runs("refund.py", "ready.py")
def test_retries_and_redo(guide):
    _first_job, _setup, *scripts, approval, redo = blocks(PAGE, "sh")
    _first_job, worker, _fallback, undo, _redraft, *reviews, refunded = blocks(PAGE, "text")
    guide.serve("shop.py")
    for name, script, output in zip(
        ("worker.py", "undo.py", "review.py", "review.py"), scripts, [worker, undo, *reviews], strict=True
    ):
        # The shop's responses have no final newline.
        guide.run(name, command=script, output=output.rstrip())
    guide.run("reword.py")
    guide.run("fallback.py")
    guide.run("redraft.py")

    # An earlier test may have replaced the policy.
    version = guide.cluster.role("admin").send("GET", "/v1/policies").headers["etag"].strip('"')
    script = approval.replace("--if-match 0", f"--if-match {version}")
    guide.run("refund.py", command=script, output=refunded.rstrip())
    guide.run("ready.py", output="")

    # A restore removes a write together with the guard's record of it.
    key = json.loads(guide.shell("ringfence job show ship-7 --output json"))["history"][-1]["key"]
    guide.sql(
        f"DELETE FROM actions WHERE action = 'ship'; DELETE FROM ringfence.operations WHERE key = '{key}'"
    )
    guide.run("worker.py", command=redo, output="")
    assert guide.get("/orders/7").json() == ["reserve", "pay", "ship"]
