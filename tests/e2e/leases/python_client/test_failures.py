"""Dead and hung nodes, and lost or late responses."""

import os
import signal
import time

import pytest
import ringfence

from harness import holds_for, reserve_port, wait_until
from harness.gateway import DROP, Reply

from .support import SCOPE, three_nodes, waiter


@three_nodes
def test_leader_killed_while_holding_waiting_and_watching(cluster, connect, run, pool):
    client = connect()
    with connect().run() as other, client.watch(SCOPE) as events:
        with run.lease(SCOPE, ttl=6, purpose="first") as first:
            acquired = pool.submit(other.lease(SCOPE, wait=120).acquire)
            queued = waiter(client)
            cluster.leader().kill()
            holds_for("only the first holds", lambda: not first.lost.is_set() and not acquired.done(), 6)
        second = acquired.result()
        assert second.fence > first.fence and second.id == queued
        assert [next(events)["type"] for _ in range(4)] == ["granted", "queued", "ended", "granted"]


@pytest.mark.matrix
@three_nodes
def test_holder_leaves_a_frozen_node_and_learns_of_its_revocation(cluster, connect, client, cleanup):
    frozen, other = cluster.followers()
    follower = connect(url=f"{frozen.url},{other.url}")
    with follower.run() as run:
        first, lease = (run.lease(scope, ttl=300).acquire() for scope in ("group/first", SCOPE))
        client.revoke_lease(first.id, first.fence, "shows that the stream is open")
        assert first.lost.wait(30)

        cleanup.callback(os.kill, frozen.process.pid, signal.SIGCONT)
        os.kill(frozen.process.pid, signal.SIGSTOP)
        client.revoke_lease(lease.id, lease.fence, "test")
        # Neither the next renewal nor the limit for a node without heartbeats comes this soon.
        assert lease.lost.wait(20)
        os.kill(frozen.process.pid, signal.SIGCONT)


@pytest.mark.matrix
@three_nodes
def test_leader_hangs_while_holding_and_waiting(cluster, connect, client, run, pool, cleanup):
    with connect().run() as other:
        with run.lease(SCOPE, ttl=10) as first:
            acquired = pool.submit(other.lease(SCOPE, wait=120).acquire)
            waiter(client)
            pid = cluster.leader().process.pid
            cleanup.callback(os.kill, pid, signal.SIGCONT)
            os.kill(pid, signal.SIGSTOP)
            holds_for("the lease is held", lambda: not first.lost.is_set(), 12)
        assert acquired.result().fence > first.fence


def test_every_first_response_is_lost(client, connect, relay, tmp_path):
    relay.after = lambda request: DROP if len(relay.to(request.path)) == 1 else None
    calls = []

    @connect(url=relay.url).once(SCOPE, "add", slot="a")
    def add():
        calls.append(1)
        return "added"

    assert add() == "added" and calls == [1]
    first, second = relay.to("/v1/leases")
    assert (first.headers, first.body) == (second.headers, second.body)
    writes = {request.path for request in relay.writes}
    assert len(writes) >= 5 and all(len(relay.to(path)) > 1 for path in writes)
    assert [each["state"] for each in client.runs()] == ["ended"]
    assert [each["state"] for each in client.operations()] == ["succeeded"]


@pytest.mark.matrix_except("<lambda>1")
@pytest.mark.parametrize(
    "fault", [lambda _: time.sleep(5), lambda _: Reply(502), lambda _: Reply(200, b"<html>")]
)
def test_inconclusive_write_is_unknown(client, connect, relay, fault):
    relay.after = fault
    with pytest.raises(ringfence.OutcomeUnknown) as raised:
        connect(url=relay.url, timeout=3).create_operation(SCOPE, "add", key='a "key" + \\')
    wait_until("the write took effect", lambda: list(client.operations(key=raised.value.key)))


def test_unsent_write_and_lost_read_are_unavailable(connect, relay):
    with pytest.raises(ringfence.Unavailable) as raised:
        connect(url=f"http://127.0.0.1:{reserve_port()}", timeout=0.1).run().start()
    assert not raised.value.in_doubt
    relay.after = lambda _: DROP
    with pytest.raises(ringfence.Unavailable):
        connect(url=relay.url, timeout=0.1).jwks()


def test_unknown_acquire_is_canceled(client, connect, relay):
    relay.after = lambda request: Reply(500) if request.path == "/v1/leases" else None
    with connect(url=relay.url).run() as run:
        with pytest.raises(ringfence.OutcomeUnknown):
            run.lease(SCOPE, ttl=600).acquire()
        assert client.get_resource(SCOPE)["holders"] == []


def test_deadline_counts_from_the_send(connect, relay):
    with connect(url=relay.url).run() as run:
        relay.after = lambda request: time.sleep(0.5) if request.path == "/v1/leases" else None
        assert run.lease(SCOPE, ttl=100).acquire().remaining <= 94.5


def test_lease_is_lost_while_renewals_hang(connect, relay):
    with connect(url=relay.url).run() as run:
        relay.after = lambda request: time.sleep(6) if request.path == "/v1/leases/renew" else None
        lease = run.lease(SCOPE, ttl=6, wait=60).acquire()
        assert lease.lost.wait(60) and relay.to("/v1/leases/renew")
        holds_for("a late response does not revive it", lambda: lease.reason == "expired", 3)


@pytest.mark.matrix
def test_rate_limit_is_waited_out(make_cluster):
    cluster = make_cluster(1, config={"limits.requests_per_second": 3, "limits.burst": 1})
    with ringfence.Client(cluster.urls, cluster.role("orchestrator").token) as client, client.run() as run:
        for _ in range(5):
            run.lease(SCOPE).acquire().release()
    limited = sum(
        count
        for name, count in cluster.nodes[0].metrics().items()
        if name.startswith("ringfence_http_requests_total") and 'status="429"' in name
    )
    assert limited > 0, "the rate limit was never reached"
    # The client makes about 13 requests. If it ignored `retry_after_ms`, each would be rejected many times.
    assert limited <= 30
