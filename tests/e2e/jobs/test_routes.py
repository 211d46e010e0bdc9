"""A lookup reaches the database of its write, or else its absence proves nothing."""

from contextlib import closing, suppress
from dataclasses import replace

import pytest
import ringfence
from ringfence import AlreadyWritten, OutcomeUnknown

from harness.gateway import DROP, MockUpstream, Reply

from .driver import Crash
from .marks import guard_only
from .shop import GuardedShop

pytestmark = guard_only
SECRET = "secret-of-eu"
# The query and the headers with which a write reaches the second database.
ROUTES = {
    "header": ("", {"X-Tenant": "tenant-in-eu"}),
    "query": ("?region=in-eu", {}),
    "credential": ("", {"Authorization": f"Bearer {SECRET}"}),
    "query credential": (f"?token={SECRET}", {}),
}
each_route = pytest.mark.parametrize("route", ROUTES)
some_routes = pytest.mark.parametrize("route", ["header", "credential"])


@pytest.fixture(scope="module")
def eu(postgres, tenant):
    with closing(MockUpstream()) as front, GuardedShop(postgres.create_database(), front, tenant) as shop:
        yield shop


class Router:
    """Has its own origin, because a worker caches what it has learned about one."""

    def __init__(self, server, order, eu):
        self.order, self.eu, self.faults = order, eu, []
        self.needs_credential = False
        server.default, order.url = self.respond, f"{server.url}/orders/{order.name}"

    def respond(self, request):
        if self.needs_credential and "Authorization" not in request.headers:
            return Reply(401)
        fault = self.faults.pop(0) if self.faults and request.method != "GET" else None
        if fault == "lost request":
            return DROP
        is_eu = any(
            text.endswith("-eu")
            for text in (
                request.path,
                request.headers.get("X-Tenant", ""),
                request.headers.get("Authorization", ""),
            )
        )
        reply = (self.eu if is_eu else self.order.shop).forward(request)
        return DROP if fault else reply

    def ship(self, lease, query="", headers=None):
        return lease.step("ship", lambda: self.order.write(lease, f"ship{query}", headers=headers))

    def fail_to_ship(self, fault, *route):
        self.faults.append(fault)
        with pytest.raises(OutcomeUnknown), self.order.take() as lease:
            self.ship(lease, *route)

    @property
    def shipments(self):
        return len(self.order.rows), len(self.eu.rows(self.order.name))


@pytest.fixture
def router(upstream, order, eu):
    return Router(upstream, order, eu)


@each_route
def test_finished_write_is_not_taken_for_lost_and_no_credential_is_stored(
    order, router, relay, driver, route
):
    with suppress(Crash), order.take(url=relay.url) as lease:
        router.ship(lease, *ROUTES[route])
        order.step(lease, "log")
        raise Crash
    with order.take() as lease:
        router.ship(lease, *ROUTES[route])
    assert router.shipments == (1, 1)
    assert SECRET not in str([each.body for each in relay.requests]) + driver.log


@each_route
@pytest.mark.parametrize(("fault", "outcome"), [("lost response", "done"), ("lost request", "not_done")])
def test_unknown_write_is_settled_only_by_its_own_database(order, router, route, fault, outcome):
    router.fail_to_ship(fault, *ROUTES[route])
    with order.take() as lease:
        assert order.outcomes == ["unknown" if "credential" in route else outcome]
        router.ship(lease, *ROUTES[route])
    assert router.shipments == (0, 1)


@pytest.mark.parametrize(("credential", "outcome"), [(SECRET, "not_done"), ("another-secret", "unknown")])
def test_workers_client_can_supply_the_credential(order, router, credential, outcome):
    router.fail_to_ship("lost request", *ROUTES["credential"])
    order.take(headers={"Authorization": f"Bearer {credential}"})
    assert order.outcomes == [outcome]


@some_routes
def test_retry_is_not_sent_to_another_database(order, router, route):
    router.fail_to_ship("lost response", *ROUTES[route])
    lease = order.take()
    with pytest.raises(OutcomeUnknown if "credential" in route else AlreadyWritten):
        lease.step("ship", lambda: order.send(lease, "ship").status_code)
    assert router.shipments == (0, 1)


@some_routes
def test_loss_in_the_second_database_is_found(order, router, eu, route):
    with pytest.raises(ringfence.WriteLost), order.take() as lease:
        router.ship(lease, *ROUTES[route])
        with eu.pool.connection() as db:
            db.execute("DELETE FROM ringfence.operations")


def test_resumed_job_sees_its_routed_write(order, router):
    router.faults.append("lost response")
    with pytest.raises(OutcomeUnknown), order.take() as lease:
        lease.resume()
        order.send(lease, "ship?region=in-eu", name="ship")
    assert order.take().resume().writes[0].outcome == "done"


@pytest.mark.parametrize("replicas", [1, 2])
def test_one_database_needs_no_withheld_part(shop, order, router, upstream, replicas):
    def balance(request):
        reply = router.respond(request)
        headers = {name: value for name, value in reply.headers.items() if name.lower() != "ringfence-guard"}
        return replace(
            reply, headers=headers | {"Ringfence-Guard": f"replica-{len(upstream.requests) % replicas}"}
        )

    upstream.default = balance
    router.fail_to_ship("lost request", "?note=a-long-value", {"Authorization": "Bearer first"})
    order.take()
    assert order.outcomes == ["not_done"] and not (order.job["history"][0].get("route") or {}).get("withheld")


@pytest.mark.parametrize("fault", ["lost request", "lost response"])
def test_one_database_takes_a_retry_with_a_new_credential(order, router, fault):
    router.needs_credential = True
    router.fail_to_ship(fault, "", {"Authorization": "Bearer first"})
    with order.take() as lease:
        router.ship(lease, "", {"Authorization": "Bearer second"})
    assert router.shipments == (1, 0)


def test_routes_are_compared_once_and_a_failure_does_not_stop_the_write(order, router, upstream, lease):
    upstream.script(Reply(503))
    for name in "abc":
        lease.step(name, lambda: order.write(lease, "ship", headers={"Authorization": "Bearer first"}))
    assert [each.method for each in upstream.requests] == ["GET", "POST", "GET", "GET", "POST", "POST"]
