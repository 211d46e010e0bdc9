"""The programs in docs/guides/assignments.md."""

import json

from queues.servers import redis_server, temporal_server

from ..pages import blocks
from . import runs

PAGE = "guides/assignments.md"


def test_worker_has_at_most_15_lines(page_programs):
    assert len(page_programs["worker.py"].code.splitlines()) <= 15


@runs("shop.py", "worker.py", "undo.py", "review.py", "reword.py", "fallback.py")
def test_retries_and_redo(guide):
    *scripts, redo = blocks(PAGE, "sh")
    guide.serve("shop.py")
    for name, script, output in zip(
        ("worker.py", "undo.py", "review.py", "review.py"), scripts, blocks(PAGE, "text"), strict=True
    ):
        # The shop's responses have no final newline.
        guide.run(name, command=script, output=output.rstrip())
    guide.run("reword.py")
    guide.run("fallback.py")

    # A restore removes a write together with the guard's record of it.
    key = json.loads(guide.shell("ringfence job show ship-7 --output json"))["history"][-1]["key"]
    guide.sql(
        f"DELETE FROM actions WHERE action = 'ship'; DELETE FROM ringfence.operations WHERE key = '{key}'"
    )
    guide.run("worker.py", command=redo, output="")
    assert guide.get("/orders/7").json() == ["reserve", "pay", "ship"]


@runs("redraft.py")
def test_stale_draft(guide):
    guide.example("groups", port=8081)
    guide.run("redraft.py")


@runs("jobs.py", "activities.py", "workflows.py", "onboard.py")
def test_temporal(guide, tmp_path):
    guide.example("groups")
    with temporal_server(tmp_path) as address:
        guide.replace("127.0.0.1:7233", address)
        guide.run("onboard.py")


@runs("jobs.py", "tasks.py", "submit.py")
def test_celery(guide, tmp_path):
    guide.example("groups")
    with redis_server(tmp_path) as address:
        guide.replace("127.0.0.1:6379", address)
        guide.start("tasks.py", command="exec celery -A tasks worker --concurrency 1 --without-mingle")
        guide.run("submit.py")
