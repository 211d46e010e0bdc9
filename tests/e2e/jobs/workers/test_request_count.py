"""The requests that a job makes to the cluster, and the assignment of a job by its own worker."""

from uuid import uuid4

import pytest
import ringfence

from harness import wait_until
from harness.gateway import DROP

from .driver import Lease
from .marks import guard_only

pytestmark = guard_only
STEPS = ("reserve", "charge", "pack", "ship", "notify")


@pytest.fixture
def assign_and_take(driver, tenant, relay):
    def take(name, scope, wait_ms=0):
        options = {"ttl_ms": 600_000, "wait_ms": wait_ms, "remembers_reads": True}
        return Lease(
            driver, url=relay.url, token=tenant.orchestrator.token, assignment=name, scope=scope, **options
        )

    return take


@pytest.fixture
def unassigned(order, client):
    """Free the order's write set, and return a name for another job."""
    client.cancel_assignment(order.assignment)
    return uuid4().hex


def requests_of(relay):
    """Return the last segment of each path. A slow machine can also open the client's one stream."""
    return [each.path.rpartition("/")[2] for each in relay.requests if each.path != "/v1/revocations"]


@pytest.mark.matrix_except("python-*")
def test_five_writes_take_12_requests(order, unassigned, assign_and_take, relay):
    with assign_and_take(unassigned, order.resource) as lease:
        for step in STEPS:
            order.step(lease, step)
    assert requests_of(relay) == ["assignments", *["history"] * 10, "finish"]
    assert order.effects == list(STEPS)

    with pytest.raises(ringfence.AssignmentFinished):
        assign_and_take(unassigned, order.resource)


@pytest.mark.matrix
def test_five_writes_take_12_requests_after_the_one_that_assigns_them(order, relay, client):
    with order.take(url=relay.url) as lease:
        for step in STEPS:
            order.step(lease, step)
    assert requests_of(relay) == ["take", *["history"] * 10, "finish"]
    assert client.get_run(order.job["attempts"][0]["run"])["state"] == "ended"


@pytest.mark.matrix_except("*/assignments-*")
@pytest.mark.parametrize("path", ["/assignments", "/finish"])
def test_lost_response_is_replayed(order, unassigned, assign_and_take, relay, path):
    drops = [DROP]
    relay.after = lambda request: drops.pop() if drops and request.path.endswith(path) else None
    with assign_and_take(unassigned, order.resource) as lease:
        order.step(lease, "ship")
    assert (drops, lease.attempt, order.effects) == ([], 1, ["ship"])


@pytest.mark.matrix_except("typescript-*")
def test_worker_waits_for_the_write_set_of_its_own_job(order, assign_and_take, client, pool):
    name = uuid4().hex
    with pytest.raises(ringfence.Conflict):
        assign_and_take(name, order.resource)

    taken = pool.submit(assign_and_take, name, order.resource, 60_000)
    wait_until("the job waits", lambda: taken.done() or client.get_resource(order.resource)["waiting"])
    client.cancel_assignment(order.assignment)
    with taken.result() as lease:
        order.step(lease, "ship")
    assert order.effects == ["ship"]
