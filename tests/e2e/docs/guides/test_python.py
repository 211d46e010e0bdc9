"""The programs in docs/guides/python.md."""

import pytest

from . import runs

pytestmark = pytest.mark.matrix

SCRIPTS = ["quickstart.py", "with_asyncio.py", "migrate.py", "staging.py"]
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


@runs("create_alert.py")
def test_guarded_write(guide):
    guide.alerts()
    guide.run("create_alert.py")


@runs("refund.py")
def test_gateway_write_waits_for_its_approval(guide):
    billing = guide.upstream()
    guide.gateway(GATEWAY)
    process = guide.start("refund.py")
    guide.cluster.approve()
    guide.finish("refund.py", process)
    assert [write.json() for write in billing.writes] == [{"amount": 5}]
