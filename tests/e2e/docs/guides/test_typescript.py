"""The programs in docs/guides/typescript.md."""

import signal

import pytest

from harness import wait_until
from harness.gateway import Reply
from jobs.queues.servers import redis_server

from . import runs

SCRIPTS = ["quickstart.ts", "migrate.ts"]
WRITERS = ["create-group.ts", "retrying.ts", "assign.ts", "resume.ts"]
GATEWAY = """
[upstreams.billing]
url = "http://127.0.0.1:3000"
approval = "writes"
routes = [{ method = "POST", path = "/orders/{id}/refunds", resource = "orders/{id}", action = "refund" }]
"""


@pytest.mark.parametrize("name", [pytest.param(name, marks=runs(name)) for name in SCRIPTS])
def test_script(guide, name):
    guide.run(name)


@runs(*WRITERS)
def test_guarded_writes(guide):
    guide.example("groups")
    for name in WRITERS:
        guide.run(name)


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


@runs("refund.ts")
def test_gateway_write_waits_for_its_approval(guide):
    billing = guide.upstream()
    guide.gateway(GATEWAY)
    process = guide.start("refund.ts")
    guide.cluster.approve()
    guide.finish("refund.ts", process)
    assert [write.json() for write in billing.writes] == [{"amount": 5}]


@runs("worker.ts")
def test_sigterm_releases_the_lease(guide):
    process = guide.start("worker.ts")
    wait_until("the worker holds its lease", lambda: "working" in process.stdout)
    process.stop()
    guide.finish("worker.ts", process)
    guide.cluster.run().acquire("queue/invoices")
