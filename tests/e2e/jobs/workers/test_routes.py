"""A lookup reaches the database of its write, or else its absence proves nothing."""

import re
import subprocess
import sys
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial

import httpx
import pytest
import ringfence
from ringfence import AlreadyWritten, OutcomeUnknown

from harness import REPOSITORY
from harness.gateway import DROP, Reply
from harness.selection import in_ci

from .driver import Crash, Driver
from .marks import guard_only
from .sdks import needs
from .shop import INVALID

pytestmark = guard_only
SECRET = "secret-of-eu"
# The query and the headers with which a write reaches the second database.
ROUTES = {
    "header": ("", {"X-Tenant": "tenant-in-eu"}),
    "query": ("?region=in-eu", {}),
    "declared header": ("", {"X-Pool": "pool-in-eu"}),
    "credential": ("", {"Authorization": f"Bearer {SECRET}"}),
    "query credential": (f"?token={SECRET}", {}),
}
DECLARED = ["x-pool", "Authorization", "token"]
some_routes = pytest.mark.parametrize("route", ["header", "credential"])


@pytest.fixture(scope="module")
def released_sdk(tmp_path_factory):
    """The Python SDK of release 0.1.5, which recorded every header and query parameter."""
    tree, paths = tmp_path_factory.mktemp("released"), ["sdk/python/src", "tests/e2e/jobs/drivers/python.py"]
    archive = subprocess.check_output(["git", "archive", "9ea7dc6d", *paths], cwd=REPOSITORY)
    subprocess.run(["tar", "x"], input=archive, cwd=tree, check=True)
    command = ["env", f"PYTHONPATH={tree / paths[0]}", sys.executable, tree / paths[1]]
    with closing(Driver(command, tree / "driver.log")) as driver:
        yield driver


@pytest.fixture
def released_driver(released_sdk, order, relay):
    """Each SDK has its own digest of a step's arguments, so a relay makes them equal."""

    def with_equal_arguments(request):
        body = re.sub(rb'("arguments": ?"(sha256:)?)\w{64}', rb"\g<1>" + b"0" * 64, request.body)
        return forward(replace(request, body=body))

    forward, relay.default = relay.default, with_equal_arguments
    order.take = partial(order.take, url=relay.url)
    return released_sdk


class Router:
    """Chooses one of two databases by a request's query or headers."""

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
                request.headers.get("X-Pool", ""),
                request.headers.get("Authorization", ""),
            )
        )
        reply = (self.eu if is_eu else self.order.shop).forward(request)
        return DROP if fault else reply

    def ship(self, lease, query="", headers=None):
        return lease.step("ship", lambda: self.order.write(lease, f"ship{query}", headers=headers))

    def fail_to_ship(self, fault, *route, **take):
        self.faults.append(fault)
        with pytest.raises(OutcomeUnknown), self.order.take(**take) as lease:
            self.ship(lease, *route)

    @property
    def shipments(self):
        return len(self.order.rows), len(self.eu.rows(self.order.name))


@pytest.fixture
def router(upstream, order, eu):
    order.take = partial(order.take, routing=DECLARED)
    return Router(upstream, order, eu)


@pytest.mark.matrix_except(
    "python-query credential-guard", "typescript-credential-guard", "rust-credential-guard"
)
@pytest.mark.parametrize("route", ROUTES)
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


@pytest.mark.matrix_except(
    "typescript-lost response-done-header-*", "typescript-lost request-unknown-credential-*"
)
@pytest.mark.parametrize(
    ("fault", "outcome", "route"),
    [
        ("lost response", "done", "header"),
        ("lost response", "unknown", "credential"),
        ("lost response", "unknown", "query credential"),
        ("lost request", "not_done", "query"),
        ("lost request", "unknown", "credential"),
    ],
)
def test_unknown_write_is_settled_only_by_its_own_database(order, router, route, fault, outcome):
    router.fail_to_ship(fault, *ROUTES[route])
    with order.take() as lease:
        assert order.outcomes == [outcome]
        router.ship(lease, *ROUTES[route])
    assert router.shipments == (0, 1)


@pytest.mark.matrix_except("rust-*")
@pytest.mark.parametrize(("credential", "outcome"), [(SECRET, "done"), ("another-secret", "unknown")])
def test_workers_client_can_supply_the_credential(order, router, credential, outcome):
    router.fail_to_ship("lost response", *ROUTES["credential"])
    order.take(headers={"Authorization": f"Bearer {credential}"})
    assert order.outcomes == [outcome]


@pytest.mark.matrix_except("python-credential-guard")
@some_routes
def test_retry_is_not_sent_to_another_database(order, router, route):
    router.fail_to_ship("lost response", *ROUTES[route])
    lease = order.take()
    with pytest.raises(OutcomeUnknown if "credential" in route else AlreadyWritten):
        lease.step("ship", lambda: order.send(lease, "ship").status_code)
    assert router.shipments == (0, 1)


@pytest.mark.matrix_except("*-header-*")
@some_routes
def test_loss_in_the_second_database_is_found(order, router, eu, route):
    with pytest.raises(ringfence.WriteLost), order.take() as lease:
        router.ship(lease, *ROUTES[route])
        with eu.pool.connection() as db:
            db.execute("DELETE FROM ringfence.operations")


@pytest.mark.matrix
def test_resumed_job_sees_its_routed_write(order, router):
    router.faults.append("lost response")
    with pytest.raises(OutcomeUnknown), order.take() as lease:
        lease.resume()
        order.send(lease, "ship?region=in-eu", name="ship")
    assert order.take().resume().writes[0].outcome == "done"


def refused_key(send, *arguments):
    with pytest.raises(ringfence.InvalidRequest) as raised:
        send(*arguments)
    assert raised.value.code == "idempotency_key_missing"
    return re.search(r"Idempotency-Key to (\S+)", str(raised.value))[1]


@pytest.mark.matrix_except("declared header-python-guard", "header-typescript-guard")
@needs("resumed keys")
@pytest.mark.parametrize("route", ["header", "declared header", "credential"])
def test_equal_write_on_another_route_is_not_a_retry(order, router, route):
    def send(headers):
        order.write(lease, "ship", headers=headers)

    other = ROUTES[route][1]
    router.faults.append("lost response")
    with order.take() as lease:
        lease.resume()
        with pytest.raises(OutcomeUnknown):
            send({})

        # Unlike another tenant, another pool or token could also be a retry.
        if route != "header":
            refused_key(send, other)
            other = other | {"Idempotency-Key": order.name}
        send(other)
        send({"Idempotency-Key": refused_key(send, {})})
    assert router.shipments == (1, 1)


@pytest.mark.matrix
def test_new_declared_credential_is_accepted_if_its_database_has_the_write(order, router):
    router.needs_credential = True
    router.fail_to_ship("lost response", "", {"Authorization": "Bearer first"})
    with order.take() as lease:
        router.ship(lease, "", {"Authorization": "Bearer second"})
    assert router.shipments == (1, 0)


def headers_of(attempt):
    return {"Authorization": f"Bearer token-{attempt}", "X-Trace-Id": str(attempt)}


@pytest.mark.matrix
@pytest.mark.parametrize("first_sdk", ["current", "0.1.5"])
def test_retry_after_an_outage_can_have_a_new_token_and_trace_id(request, order, router, upstream, first_sdk):
    router.needs_credential, upstream.default = True, Reply(503)
    driver = request.getfixturevalue("released_driver" if first_sdk == "0.1.5" else "driver")
    with pytest.raises(httpx.HTTPStatusError), order.take(driver=driver, routing=[]) as lease:
        router.ship(lease, "?region=in-eu", headers_of(1))

    upstream.default = router.respond
    with order.take(routing=[]) as lease:
        router.ship(lease, "?region=in-eu", headers_of(2))
    assert router.shipments == (0, 1)


@pytest.mark.matrix_except("rust-*")
@pytest.mark.parametrize("route", in_ci(ROUTES, "declared header"))
def test_route_that_0_1_5_recorded_keeps_a_retry_from_another_database(order, router, released_driver, route):
    router.fail_to_ship("lost response", *ROUTES[route], driver=released_driver)
    with order.take() as lease:
        with pytest.raises((OutcomeUnknown, AlreadyWritten)):
            lease.step("ship", lambda: order.send(lease, "ship").status_code)
        router.ship(lease, *ROUTES[route])
    assert router.shipments == (0, 1)


def test_single_use_token_reaches_its_write_and_only_routing_values_are_stored(shop, order, upstream):
    unused = {"Bearer token-1"}

    def spend_token(request):
        if request.headers.get("Authorization") not in unused:
            return Reply(401)
        unused.clear()
        return shop.forward(request)

    upstream.default, order.url = spend_token, f"{upstream.url}/orders/{order.name}"
    with order.take() as lease:
        lease.step("pay", lambda: order.write(lease, "pay?cvv=123&shard=2", headers=headers_of(1)))
    assert order.job["history"][0]["route"] == {"headers": [], "query": ["shard=2"], "withheld": []}


@pytest.mark.matrix_except("typescript-lost-guard", "rust-not_done-guard")
@pytest.mark.parametrize("faults", [["lost response"], []], ids=["not_done", "lost"])
def test_resumed_write_that_a_lookup_has_missed_is_not_applied_twice(order, router, faults):
    """The credential is not declared, so the second attempt looks in the wrong database."""

    def send():
        order.write(lease, "ship", headers=ROUTES["credential"][1], name="ship")

    router.faults += faults
    with suppress(Crash, OutcomeUnknown), order.take(routing=[]) as lease:
        lease.resume()
        send()
        raise Crash

    with order.take(routing=[]) as lease:
        lease.resume()
        send()
        assert router.shipments == (0, 1)
        send()
    assert router.shipments == (0, 2)


@pytest.mark.matrix
@pytest.mark.parametrize(("action", "name"), [("start", "other"), ("stop", "start")])
def test_other_resumed_write_is_new_and_the_history_keeps_its_order(order, router, action, name):
    router.faults.append("lost request")
    with pytest.raises(OutcomeUnknown), order.take() as lease:
        lease.resume()
        order.write(lease, "start", name="start")

    with order.take() as lease:
        lease.resume()
        order.write(lease, action, name=name)
        order.write(lease, "start", name="start")
    assert order.outcomes == ["not_done", "done", "done"]


@pytest.mark.matrix
def test_one_database_settles_writes_without_their_token_after_a_restart(shop, order, router, upstream):
    def restarted(request):
        reply = router.respond(request)
        headers = {name.lower(): value for name, value in reply.headers.items()}
        return replace(reply, headers=headers | {"ringfence-guard": "restarted"})

    router.faults += [None, None, "lost request"]
    with pytest.raises(OutcomeUnknown), order.take(routing=[]) as lease:
        lease.resume()
        for name, text in [("pay", ""), ("bill", INVALID), ("ship", "")]:
            order.send(lease, name, text, headers=headers_of(1), name=name)
    with shop.pool.connection() as db:
        db.execute("DELETE FROM ringfence.operations WHERE key = %s", [order.job["history"][0]["key"]])
        db.execute("DELETE FROM events WHERE name = %s", [order.name])

    upstream.default = restarted
    with order.take(routing=[]) as lease:
        assert [each.outcome for each in lease.resume().writes] == ["lost", "not_done", "not_done"]
        for name in ("pay", "bill", "ship"):
            order.write(lease, name, "again", headers=headers_of(2), name=name)
    assert order.effects == ["pay again", "bill again", "ship again"]
    # A guard can have stored the rejection, so that write has a new key.
    assert order.outcomes == ["done", "not_done", "not_done", "done", "done"]
