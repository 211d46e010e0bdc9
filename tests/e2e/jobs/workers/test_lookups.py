"""A worker asks guarded services about the job's writes, and notices those that a restore has lost."""

import re
import subprocess
from contextlib import suppress

import pytest
import ringfence
from ringfence import OutcomeUnknown

from harness.gateway import DROP, Reply

from .driver import Crash
from .marks import guard_only
from .shop import GuardedShop

API_KEY = {"X-Api-Key": "secret"}


def lookups(server):
    return [each for each in server.requests if "Ringfence-Lookup" in each.headers]


@pytest.mark.matrix
@guard_only
def test_lookup_has_the_credentials_of_a_write_or_of_the_workers_client(shop, order, upstream, driver):
    def authenticate(request):
        if "X-Api-Key" not in request.headers:
            return Reply(302, headers={"Location": "/login"})
        return shop.forward(request) if request.method == "GET" else shop.lose_response(request)

    def outcomes():
        return [write.outcome for write in lease.resume().writes]

    upstream.default, order.url = authenticate, f"{upstream.url}/orders/{order.name}"
    with pytest.raises(OutcomeUnknown), order.take() as lease:
        lease.resume()
        with pytest.raises(OutcomeUnknown):
            order.send(lease, "pay", headers=API_KEY, name="pay")
        assert outcomes() == ["done"] and "cannot be found" not in driver.log
        order.send(lease, "ship", headers=API_KEY, name="ship")
    with suppress(Crash), order.take() as lease:
        assert outcomes() == ["done", "unknown"]
        raise Crash
    with order.take(headers=API_KEY) as lease:
        assert outcomes() == ["done", "done"]
    assert driver.log.count("cannot be found") == 1 and all(
        each.path != "/login" for each in upstream.requests
    )


@guard_only
def test_credentials_of_a_write_reach_only_its_origin(shop, order, upstream, driver):
    with order.take() as lease:
        lease.step("ship", lambda: order.write(lease, "ship", headers=API_KEY))
        lease.step("log", lambda: lease.send("guard", "POST", upstream.url).status_code)
    assert ["X-Api-Key" in lookups(each)[-1].headers for each in (shop.front, upstream)] == [True, False]
    for warning in ("not guarded", "cannot be found"):
        [line] = re.findall(f".*{warning}.*", driver.log)
        assert upstream.url in line


@pytest.mark.matrix_except("rust-*")
@guard_only
def test_lookup_is_retried(shop, order):
    with order.take() as lease:
        order.step(lease, "ship")
        shop.front.script(
            DROP, Reply(409, {"error": "grant_expired"}, {"Content-Type": "application/problem+json"})
        )
    assert len(lookups(shop.front)) == 3


@guard_only
@pytest.mark.matrix
def test_lookups_are_batched(shop, order):
    lease = order.take(routing=[])
    for number in range(51):
        order.step(lease, f"item?number={number}")
    with shop.pool.connection() as db:
        db.execute("DELETE FROM ringfence.operations WHERE key = %s", [order.job["history"][-1]["key"]])
    with pytest.raises(ringfence.WriteLost):
        lease.finish()
    assert len(lookups(shop.front)) == 2 and order.outcomes == ["done"] * 50 + ["lost"]


@pytest.mark.matrix_except("python")
def test_restore_stops_a_job_until_it_is_redone(
    tenant, client, new_order, postgres, upstream, cleanup, driver
):
    dsn = postgres.create_database()
    shop = cleanup.enter_context(GuardedShop(dsn, upstream, tenant))
    running, finished, resumed, intact = orders = [new_order(shop) for _ in range(4)]
    leases = {order: order.take() for order in orders}
    for order in orders:
        order.step(leases[order], "reserve")
    dump = subprocess.check_output([postgres.bin_dir / "pg_dump", dsn], text=True)
    for order in (running, finished, resumed):
        order.step(leases[order], "pay")
    leases[finished].finish()

    shop.close()
    postgres.sql(restored := postgres.create_database(), dump)
    # As after a start from a disk snapshot, the leases need not be renewed.
    postgres.sql(restored, "UPDATE ringfence.history SET timeline = DEFAULT")
    shop = cleanup.enter_context(GuardedShop(restored, upstream, tenant))
    for order in orders:
        order.shop = shop

    leases[intact].finish()
    running.step(leases[running], "ship")
    for order in (running, resumed):
        with pytest.raises(ringfence.WriteLost, match="`pay`"):
            leases[order].finish()
    assert re.search("'pay'.* was lost in a restore", driver.log)
    with pytest.raises(ringfence.WriteLost), running.take() as lease:
        running.step(lease, "reserve")
    with pytest.raises(ringfence.AssignmentFinished):
        client.assign_job(finished.name, finished.resource)

    with client.run() as run, run.lease("order/reseed") as lease:
        shop.guard.reseed(lease.grant)
    with resumed.take() as lease:
        assert [each.outcome for each in lease.resume().writes] == ["done", "lost"]
    for order in (running, finished):
        order.assign(redo=True)
        with order.take() as lease:
            ids = {order.step(lease, action): action for action in ("reserve", "pay", "ship")}
        assert order.rows == ids
