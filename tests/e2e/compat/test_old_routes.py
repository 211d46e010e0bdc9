"""The current SDKs continue a job whose routes 0.1.5 has recorded, with parts that no longer count."""

from contextlib import closing

import pytest
import ringfence

from approvals.rules.tenant import Tenant
from harness import Cluster
from harness.gateway import DROP, MockUpstream, Reply
from jobs.workers.driver import Driver, Lease
from jobs.workers.order import Order
from jobs.workers.sdks import SDKS
from jobs.workers.shop import GuardedShop

from .releases import RELEASES
from .tree import extract_with_own_sdks

pytestmark = pytest.mark.long
[RELEASE] = (each for each in RELEASES if each.version == "0.1.5")
FIRST = {"X-Tenant": "eu", "X-Trace-Id": "1", "Authorization": "Bearer first"}
RETRY = FIRST | {"X-Trace-Id": "2", "Authorization": "Bearer second"}


@pytest.fixture(scope="module")
def tenant(binaries, tmp_path_factory):
    with closing(Cluster(tmp_path_factory.mktemp("routes"), binaries, 1)) as cluster:
        yield Tenant(cluster.start())


@pytest.fixture(scope="module", params=["python", "typescript"])
def drivers(request, binaries, tmp_path_factory):
    """The driver of one SDK in the release, and the current one."""
    tree, sdk = extract_with_own_sdks(RELEASE, tmp_path_factory.mktemp("release")), request.param
    # The release's SDK uses callbacks that undici 8 no longer has.
    (modules := tree / "sdk/typescript/dist/node_modules").mkdir()
    (modules / "undici").symlink_to(tree / "sdk/typescript/node_modules/undici7")

    program, script = SDKS[sdk].command(binaries)
    drivers = tree / "tests/e2e/jobs/drivers"
    released = ["env", f"PYTHONPATH={tree}/sdk/python/src", program, drivers / script.name]
    with (
        closing(Driver(released, tree / "old.log")) as old,
        closing(Driver([program, script], tree / "new.log")) as new,
    ):
        yield old, new


@pytest.mark.parametrize(("lost", "retried_at"), [("request", "eu"), ("response", "eu"), ("response", "us")])
def test_a_retry_with_a_new_token_ships_once(lost, retried_at, drivers, tenant, postgres, cleanup):
    old, new = drivers
    front = cleanup.enter_context(closing(MockUpstream()))
    shops = {
        name: cleanup.enter_context(GuardedShop(postgres.create_database(), front, tenant))
        for name in ("eu", "us")
    }

    def route(request):
        if "Authorization" not in request.headers:
            return Reply(401)
        return shops[request.headers.get("X-Tenant", "us")].forward(request)

    def ship(driver, headers):
        cluster = {"url": tenant.cluster.urls[0], "token": tenant.orchestrator.token}
        with Lease(driver, assignment=order.assignment, ttl_ms=60_000, wait_ms=0, **cluster) as lease:
            lease.step("ship", lambda: order.write(lease, "ship", headers=headers))

    front.default = route
    shops["eu"].script_writes(DROP if lost == "request" else shops["eu"].lose_response)
    client = cleanup.enter_context(ringfence.Client(tenant.cluster.urls, tenant.orchestrator.token))
    order = Order(new, tenant, client, shops["eu"])
    with pytest.raises(ringfence.OutcomeUnknown):
        ship(old, FIRST)
    stored = order.job["history"][0]["route"]
    assert ["x-trace-id", "1"] in stored["headers"] and "authorization" in dict(stored["withheld"])

    ship(new, RETRY | {"X-Tenant": retried_at})
    assert [len(shop.rows(order.name)) for shop in shops.values()] == [1, 0]
    assert order.job["state"] == "finished"
