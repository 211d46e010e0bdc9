"""Without a declaration, a worker finds out what selects a database, and spends no token to do so."""

import itertools
import subprocess
from contextlib import closing, suppress
from dataclasses import replace

import pytest
import ringfence
from ringfence import AlreadyWritten, OutcomeUnknown

from harness.gateway import DROP, MockUpstream, Reply
from harness.selection import in_ci

from .driver import Crash
from .marks import guard_only
from .sdks import needs
from .shop import GuardedShop

pytestmark = guard_only
SECRET = "secret-of-eu"
TOKEN = {"Authorization": f"Bearer {SECRET}"}
# The query and the headers with which a write reaches the second database.
ROUTES = {
    "token": ("", TOKEN),
    "store": ("", {"X-Store": "2-eu"}),
    "long store": ("", {"X-Store": "north-of-eu"}),
    "country": ("?country=de-eu", {}),
}


class Router:
    """Sends a request to the second database if any of its values ends with `-eu`."""

    def __init__(self, server, order, eu):
        self.server, self.order, self.eu, self.faults = server, order, eu, []
        self.logs_in = lambda token: True
        self.rename_guard = lambda guard: guard
        server.default, order.url = self.respond, f"{server.url}/orders/{order.name}"

    def respond(self, request):
        if not self.logs_in(request.headers.get("Authorization")):
            return Reply(401)
        fault = self.faults.pop(0) if self.faults and request.method != "GET" else None
        if fault in ("lost request", "busy"):
            return Reply(503) if fault == "busy" else DROP

        is_eu = any(text.endswith("-eu") for text in (*request.path.split("&"), *request.headers.values()))
        reply = (self.eu if is_eu else self.order.shop).forward(request)
        headers = {name.lower(): value for name, value in reply.headers.items()}
        if guard := headers.get("ringfence-guard"):
            headers["ringfence-guard"] = self.rename_guard(guard)
        if callable(fault):
            fault()
        return DROP if fault else replace(reply, headers=headers)

    def ship(self, lease, query="", headers=None, name="ship"):
        return lease.step(name, lambda: self.order.write(lease, f"{name}{query}", headers=headers))

    def fail_to_ship(self, fault, *route, **take):
        self.faults.append(fault)
        with pytest.raises(OutcomeUnknown), self.order.take(**take) as lease:
            self.ship(lease, *route)

    @property
    def shipments(self):
        return len(self.order.rows), len(self.eu.rows(self.order.name))

    @property
    def lookups(self):
        return sum("Ringfence-Lookup" in each.headers for each in self.server.requests)


@pytest.fixture
def router(upstream, order, eu):
    return Router(upstream, order, eu)


def bearer(token):
    return {"Authorization": f"Bearer {token}"}


@pytest.mark.matrix_except("rust-token-guard", "typescript-country-guard")
@pytest.mark.parametrize("route", in_ci(ROUTES, "token", "country"))
def test_finished_write_is_not_taken_for_lost_and_only_its_selector_is_stored(order, router, relay, route):
    query, headers = ROUTES[route]
    with suppress(Crash), order.take(url=relay.url) as lease:
        router.ship(lease, f"{query or '?a'}&cvv=123", headers | {"X-Trace-Id": "1"})
        raise Crash
    with order.take() as lease:
        router.ship(lease)

    assert router.shipments == (0, 1)
    recorded = str([each.body for each in relay.requests])
    assert not any(text in recorded for text in (SECRET, "north-of-eu", "cvv", "x-trace-id"))


@pytest.mark.matrix
@pytest.mark.parametrize("route", ROUTES)
def test_undo_of_an_unknown_write_is_not_skipped(order, router, route):
    def undo():
        lease.step("recall", lambda: order.write(lease, f"recall{query}", headers=headers), undoes="ship")

    query, headers = ROUTES[route]
    router.fail_to_ship("lost response", query, headers)
    with order.take() as lease:
        # The history has only a digest of these, so the step itself must show the way.
        if route in ("token", "long store"):
            with pytest.raises(OutcomeUnknown):
                undo()
            router.ship(lease, query, headers)
        undo()
    assert router.shipments == (0, 2)


@pytest.mark.matrix_except("typescript-*")
@pytest.mark.parametrize("route", in_ci(ROUTES, "token"))
@pytest.mark.parametrize("is_first_in_eu", in_ci([True, False], True))
def test_retry_is_not_sent_to_another_database(order, router, route, is_first_in_eu):
    first, second = (ROUTES[route], ("", bearer("other")))[:: 1 if is_first_in_eu else -1]
    router.fail_to_ship("lost response", *first)
    lease = order.take()
    with pytest.raises((OutcomeUnknown, AlreadyWritten)):
        lease.step("ship", lambda: order.send(lease, f"ship{second[0]}", headers=second[1]).status_code)
    assert sum(router.shipments) == 1


@pytest.mark.matrix_except("python-*")
def test_route_is_recorded_before_a_worker_can_be_killed(order, router, has):
    # Through the caller's client, a worker probes with a token only after the write.
    route, recorded = ROUTES["token" if has("take without a client") else "store"], []
    router.fail_to_ship(lambda: recorded.append(order.job["history"][0].get("route")), *route)
    assert ["ringfence-selects", ""] in recorded[0]["withheld"]


@pytest.mark.matrix
def test_one_database_costs_a_few_probes_and_a_later_write_to_another_is_noticed(order, router):
    with suppress(Crash), order.take() as lease:
        for number in range(6):
            router.ship(lease, f"?item={number}", bearer(number), name=f"pack{number}")
        assert router.lookups <= 6
        router.ship(lease, *ROUTES["country"])
        raise Crash
    order.take().finish()
    assert order.outcomes == ["done"] * 7 and router.shipments == (6, 1)


@pytest.mark.matrix_except("rust-*")
@pytest.mark.parametrize("fault", in_ci(["lost response", "lost request"], "lost response"))
def test_retry_behind_a_login_can_have_a_new_token_but_not_another_database(order, router, driver, fault):
    router.logs_in = bool
    router.fail_to_ship(fault, "", bearer("first"))

    # The second half of the ID changes when the database restarts.
    router.rename_guard = lambda guard: guard + "0"
    with order.take() as lease:
        with pytest.raises(OutcomeUnknown, match="routing"):
            router.ship(lease, "", TOKEN)
        router.ship(lease, "", bearer("second"))
    assert router.shipments == (1, 0)


@pytest.mark.matrix
def test_renewed_token_after_a_restart_needs_the_remedy_in_its_error(order, router):
    router.fail_to_ship("lost request", "", TOKEN)
    router.rename_guard, renewed = lambda guard: guard + "0", bearer("renewed-eu")

    remedy = "restart of PostgreSQL.*routing.*two tenants.*Authorization"
    with pytest.raises(OutcomeUnknown, match=remedy), order.take() as lease:
        router.ship(lease, "", renewed)
    with order.take(routing=[]) as lease:
        router.ship(lease, "", renewed)
    assert router.shipments == (0, 1)


@pytest.mark.matrix
def test_selector_behind_a_login_is_found_after_the_write(order, router):
    router.logs_in = bool
    with suppress(Crash), order.take() as lease:
        router.ship(lease, "?country=de-eu", bearer("first"))
        raise Crash
    order.take(headers=bearer("second")).finish()
    assert order.outcomes == ["done"]


@pytest.mark.matrix
def test_empty_declaration_sends_no_probes_and_overrules_earlier_ones(order, router):
    router.fail_to_ship("lost request", "", TOKEN)
    with order.take(routing=[]) as lease:
        earlier = router.lookups
        router.ship(lease, "", bearer("second"))
        assert router.lookups == earlier
    assert router.shipments == (1, 0)


@pytest.mark.matrix_except("python-*")
@pytest.mark.parametrize("routing", in_ci([None, []], None))
def test_step_can_fail_over_to_another_region_of_the_same_database_only(order, router, routing):
    def ship():
        assert order.send(lease, "ship", headers={"X-Region": "west"}).status_code == 503
        with pytest.raises(OutcomeUnknown):
            order.send(lease, "ship", headers={"X-Region": "in-eu"})
        return order.write(lease, "ship", headers={"X-Region": "east"})

    router.faults.append("busy")
    with order.take(**({} if routing is None else {"routing": routing})) as lease:
        lease.step("ship", ship)
    assert router.shipments == (1, 0)


@pytest.mark.matrix_except("python-*")
@needs("take without a client")
def test_resumed_write_that_no_lookup_can_reach_is_repeated_under_its_key(order, router):
    router.faults.append("lost response")
    with pytest.raises(OutcomeUnknown), order.take() as lease:
        lease.resume()
        order.write(lease, "ship", headers=TOKEN, name="ship")
    with order.take() as lease:
        assert [each.outcome for each in lease.resume().writes] == ["unknown"]
        order.write(lease, "ship", headers=TOKEN, name="ship")
    assert router.shipments == (0, 1)


@pytest.mark.matrix
@pytest.mark.parametrize("fault", ["lost request", "lost response"])
def test_single_use_tokens_reach_their_writes_although_the_workers_client_passes_the_login(
    order, router, fault
):
    def spend(token):
        is_valid = token == "Bearer reader" or token in unused
        unused.discard(token)
        return is_valid

    unused, router.logs_in = {f"Bearer token-{number}" for number in range(3)}, spend
    router.fail_to_ship(fault, "", bearer("token-0"), headers=bearer("reader"))
    with order.take(headers=bearer("reader")) as lease:
        router.ship(lease, "", bearer("token-1"))
        router.ship(lease, "", bearer("token-2"), name="bill")
    assert order.effects == ["ship", "bill"]


@pytest.mark.matrix
def test_replicas_with_their_own_ids_are_not_taken_for_several_databases(order, router):
    replicas = itertools.cycle(range(9))
    router.rename_guard = lambda _: f"replica-{next(replicas)}"
    router.fail_to_ship("lost request", "", bearer("first"))
    with order.take() as lease:
        assert order.outcomes == ["not_done"]
        router.ship(lease, "", bearer("second"))
        earlier = router.lookups
        router.ship(lease, "", bearer("third"), name="bill")
        assert router.lookups == earlier
    assert router.shipments == (2, 0)


@pytest.mark.matrix
@pytest.mark.parametrize("kind_of_id", ["random", "physical copy"])
def test_databases_are_told_apart_by_ids_that_stay_different(order, router, kind_of_id):
    prefix = "db.original." if kind_of_id == "physical copy" else ""
    router.rename_guard = lambda guard: prefix + guard.replace(".", "")
    router.fail_to_ship("lost response", "", TOKEN)
    lease = order.take()
    with pytest.raises(OutcomeUnknown):
        router.ship(lease, "", bearer("other"))
    assert router.shipments == (0, 1)


@pytest.mark.matrix
@pytest.mark.usefixtures("kind")
def test_restore_behind_a_login_is_noticed(tenant, new_order, postgres, upstream, cleanup, eu):
    front, dsn = cleanup.enter_context(closing(MockUpstream())), postgres.create_database()
    order = new_order(cleanup.enter_context(GuardedShop(dsn, front, tenant)))
    router = Router(upstream, order, eu)
    router.logs_in = bool
    order.shop.guard.start()
    dump = subprocess.check_output([postgres.bin_dir / "pg_dump", dsn], text=True)
    with suppress(Crash), order.take() as lease:
        router.ship(lease, "", bearer("first"))
        raise Crash

    postgres.sql(restored := postgres.create_database(), dump)
    order.shop = cleanup.enter_context(GuardedShop(restored, front, tenant))
    with pytest.raises(ringfence.WriteLost), order.take(headers=bearer("second")):
        pass
