"""Runs and leases on a healthy cluster."""

import logging
import threading
import time
from datetime import timedelta

import pytest
import ringfence

from harness import holds_for, wait_until
from harness.gateway import DROP

from .support import SCOPE, approve, waiter


def test_blocks_release_the_lease_and_end_the_run(client, connect):
    shared = ringfence.Scope("config/eu/**", "shared")
    with client.run("roll-out") as run, run.lease(SCOPE, shared, ttl=timedelta(minutes=1)) as lease:
        assert (
            connect("target").verify(lease.headers()["Ringfence-Grant"], SCOPE, "add")["fence"] == lease.fence
        )
        assert isinstance(lease.lost, threading.Event) and not lease.lost.is_set()
        assert 0 < lease.remaining < 57
    assert client.get_lease(lease.id)["reason"] == "released"
    assert client.get_run(run.id)["state"] == "ended"
    with pytest.raises(ringfence.LeaseLost):
        lease.headers()


@pytest.mark.parametrize("wait", [0, 0.3])
def test_conflict_names_the_holder(client, run, wait):
    with run.lease(SCOPE) as lease, client.run() as other, pytest.raises(ringfence.Conflict) as raised:
        other.lease(SCOPE, wait=wait).acquire()
    assert raised.value.code == "write_set_conflict"
    assert raised.value.problem["conflicts"][0]["lease"] == lease.id


@pytest.mark.parametrize("whole_run", [False, True])
def test_revoke_is_noticed_without_a_renewal(client, run, whole_run):
    with pytest.raises(ringfence.LeaseLost) as raised, run.lease(SCOPE, ttl=3000) as lease:
        if whole_run:
            client.revoke_run(run.id, "test")
        else:
            client.revoke_lease(lease.id, lease.fence, "test")
        assert lease.lost.wait(60)
    assert whole_run or raised.value.reason == "revoked"


def test_revoke_without_a_stream_is_noticed_by_renewal_or_release(client, connect, relay):
    with connect(url=relay.url).run() as run:
        with pytest.raises(ringfence.LeaseLost), run.lease(SCOPE, ttl=3000) as lease:
            client.revoke_lease(lease.id, lease.fence, "test")
        lease = run.lease(SCOPE, ttl=4).acquire()
        client.revoke_lease(lease.id, lease.fence, "test")
        assert lease.lost.wait(60) and lease.reason == "revoked"


def test_one_request_renews_all_leases_and_their_grants(connect, relay):
    with connect(url=relay.url).run() as run:
        run.lease("item/long", ttl=3000).acquire()
        leases = [run.lease(f"item/{n}", ttl=5).acquire() for n in range(10)]
        grants = {lease.grant for lease in leases}
        wait_until("all grants are new", lambda: grants.isdisjoint(lease.grant for lease in leases))
        renewed = relay.to("/v1/leases/renew")[-1].json()["leases"]
        assert [each["lease"] for each in renewed] == [lease.id for lease in leases]


@pytest.mark.matrix
def test_lease_without_a_grant_is_renewed_and_has_no_headers(connect, relay):
    with connect(url=relay.url).run() as run, run.lease(SCOPE, ttl=6, grant=False) as lease:
        remaining, at = lease.remaining, time.monotonic()
        wait_until("it is renewed", lambda: lease.remaining + time.monotonic() - at > remaining + 0.5)
        lease.check()
        for use in (lease.headers, lambda: lease.grant):
            with pytest.raises(ringfence.InvalidRequest, match="grant=False"):
                use()
        assert relay.to("/v1/leases")[0].json()["grant"] is False
        assert relay.to("/v1/leases/renew")[0].json()["grants"] is False

        with run.lease("item/signed", ttl=6) as signed:
            grant = signed.grant
            wait_until("a lease beside it gets new grants", lambda: signed.grant != grant)


def test_run_once_function_can_use_a_lease_without_a_grant(run, tmp_path):
    with run.lease(SCOPE, grant=False) as lease:
        assert lease.once(SCOPE, "add", slot="a")(lambda: "added")() == "added"


def test_run_credential_joins_its_run(client, run):
    with ringfence.Client(client.urls, run.token) as agent:
        with agent.run() as joined, joined.lease(SCOPE) as lease:
            assert client.get_lease(lease.id)["run"] == joined.id == run.id
        with pytest.raises(ringfence.InvalidRequest):
            agent.run(allow=[SCOPE]).start()
    assert client.get_run(run.id)["state"] == "active"


def test_wait_covers_admission(client, connect, tenant, pool):
    tenant.set_rules({"scope": "ringfence/runs/**", "actions": ["admit"], "approval": "per_operation"})
    with client.run() as run:
        with pytest.raises(ringfence.ApprovalPending):
            run.lease(SCOPE).acquire()
        acquired = pool.submit(run.lease(SCOPE, wait=60).acquire)
        approve(connect("approver"))
        acquired.result().check()


def test_close_stops_the_threads(client):
    def threads():
        return {thread.name for thread in threading.enumerate() if thread.name.startswith("ringfence-")}

    lease = client.run().start().lease(SCOPE).acquire()
    wait_until("the stream is open", lambda: "ringfence-revocations" in threads())
    client.close()
    assert lease.lost.wait(60) and lease.reason == "client_closed"
    wait_until(
        "the threads have ended", lambda: not threads() & {"ringfence-keeper", "ringfence-revocations"}
    )


def test_no_secret_in_repr_or_logs(connect, relay, tenant, caplog):
    caplog.set_level(logging.DEBUG, "ringfence")
    # Only a request that is retried is logged.
    relay.after = lambda request: DROP if len(relay.to(request.path)) == 1 else None
    client = connect(url=relay.url)
    with client.run() as run, run.lease(SCOPE) as lease:
        text = repr([(each, vars(each)) for each in (client, run, lease)]) + caplog.text
        assert "/v1/leases" in caplog.text
        assert not any(secret in text for secret in (tenant.orchestrator.token, run.token, lease.grant))


@pytest.mark.matrix
def test_wait_longer_than_the_ttl_keeps_its_position(client, run, pool):
    with client.run() as other:
        with run.lease(SCOPE):
            acquired = pool.submit(other.lease(SCOPE, ttl=5, wait=3600).acquire)
            queued = waiter(client)
            holds_for("the request waits", lambda: not acquired.done(), 6)
        assert acquired.result().id == queued
        holds_for("the lease is held", lambda: not acquired.result().lost.is_set(), 6)


def test_stall_and_max_hold_end_a_lease(run):
    stalling = run.lease(SCOPE, ttl=600, stall=5).acquire()
    limited = run.lease("item/1", ttl=3, max_hold=4).acquire()
    holds_for("progress keeps the lease", lambda: stalling.progress() or not stalling.lost.is_set(), 7)
    assert limited.lost.is_set()
    assert stalling.lost.wait(60)
