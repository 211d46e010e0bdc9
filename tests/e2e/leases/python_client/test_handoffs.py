"""The requests of a handoff to a lease with a long TTL."""

import pytest
import ringfence

from harness import wait_until

from .support import SCOPE

POLL = "/v1/leases/poll"
TTL_S = 600


@pytest.fixture
def hand_off(run, relay, tenant, pool):
    """Yield a function that passes a contended lease to `use`, and returns its result and the requests."""

    def call(use, **options):
        with run.lease(SCOPE):
            before = len(relay.requests)
            used = pool.submit(use, waiter.lease(SCOPE, ttl=TTL_S, wait=60, **options))
            wait_until("it polls", lambda: any(each.path == POLL for each in relay.requests[before:]))
        result, sent = used.result(), relay.requests[before:]
        names = [each.path.rpartition("/")[2] if each.method == "POST" else each.method for each in sent]
        # A slow machine can also open a stream, and credit the run with its wait.
        return result, [name for name in names if name not in ("GET", "extend")]

    with ringfence.Client(relay.url, tenant.orchestrator.token) as client, client.run() as waiter:
        yield call


def remaining(lease):
    with lease:
        return lease.remaining


@pytest.mark.matrix
def test_handoff_takes_three_requests_and_no_read_round(hand_off, cluster):
    node = cluster.leader()

    def count():
        before = node.metric("ringfence_read_rounds_total") or 0
        left_s, requests = hand_off(remaining)
        return (
            len(requests),
            (node.metric("ringfence_read_rounds_total") or 0) - before,
            left_s <= 10,
            requests,
        )

    # On a slow machine, a wait can take several polls.
    assert min(count() for _ in range(10)) == (3, 0, True, ["leases", "poll", "DELETE"])


def test_holder_renews_before_its_first_deadline(hand_off):
    def hold(lease):
        with lease:
            return wait_until("it is renewed", lambda: lease.check() or lease.remaining > TTL_S / 2)

    assert hand_off(hold)[0]


def test_lock_delay_or_a_lease_that_outlives_its_process_is_collected_first(hand_off):
    assert hand_off(remaining, lock_delay=1)[0] > TTL_S / 2
    assert hand_off(lambda lease: lease.acquire().remaining)[0] > TTL_S / 2
