"""The programs in docs/guides/typescript-jobs.md."""

import signal

import pytest

from harness import wait_until
from harness.gateway import Reply
from jobs.queues.servers import redis_server

from . import runs


@pytest.mark.matrix
@runs("assign.ts", "resume.ts")
def test_each_write_takes_effect_once(guide):
    guide.example("groups")
    guide.run("assign.ts")
    guide.run("resume.ts")


@pytest.mark.matrix
@runs("bullmq-worker.ts", "submit.ts")
def test_bullmq(guide, tmp_path):
    groups = guide.example("groups")
    with redis_server(tmp_path) as address:
        guide.replace("127.0.0.1:6379", address)
        worker = guide.start("bullmq-worker.ts")
        guide.run("submit.ts")
        worker.stop()
        guide.finish("bullmq-worker.ts", worker, output="", status=-signal.SIGTERM)
    assert groups.get("/v1/groups/finance/members").json() == {"members": ["ann"]}


@pytest.mark.matrix
@runs("bullmq-worker.ts", "submit.ts")
def test_bullmq_cancels_the_job_after_its_last_attempt(guide, tmp_path):
    shop = guide.upstream(8080)
    shop.default = Reply(400)
    with redis_server(tmp_path) as address:
        guide.replace("127.0.0.1:6379", address)
        guide.replace("onboard/T-122", "onboard/T-123")
        guide.replace("backoff: 1000", "backoff: 1")
        worker = guide.start("bullmq-worker.ts")
        guide.run("submit.ts", output="", status=1)
        wait_until(
            "the job is canceled", lambda: "canceled" in guide.shell("ringfence job show onboard/T-123")
        )
        worker.stop()
        guide.finish("bullmq-worker.ts", worker, output="", status=-signal.SIGTERM)
    assert len(shop.writes) == 5
