"""The programs in docs/guides/typescript.md."""

import pytest

from harness import wait_until

from . import runs

pytestmark = pytest.mark.matrix

SCRIPTS = ["quickstart.ts", "migrate.ts"]
WRITERS = ["create-alert.ts", "retrying.ts"]
GATEWAY = """
[upstreams.billing]
mode = "explicit"
url = "http://127.0.0.1:3000"
approval = "writes"
routes = [{ method = "POST", path = "/orders/{id}/refunds", resource = "orders/{id}", action = "refund" }]
"""


@pytest.mark.parametrize("name", [pytest.param(name, marks=runs(name)) for name in SCRIPTS])
def test_script(guide, name):
    guide.run(name)


@runs(*WRITERS)
def test_guarded_writes(guide):
    guide.alerts()
    for name in WRITERS:
        guide.run(name)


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
