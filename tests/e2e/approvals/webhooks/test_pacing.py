"""A webhook slows down when its receiver asks for that, and keeps to Slack's rate."""

import itertools
import time
from email.utils import formatdate

import pytest

from harness import holds_for, wait_until

from .support import count, freeze, wait_idle

# Allows for the time between the start of a request and its arrival at the receiver.
TOLERANCE_S = 0.15


def gaps(deliveries):
    times = sorted(each.arrived_s for each in deliveries)
    return [later - earlier for earlier, later in itertools.pairwise(times)]


def events(cluster, number):
    return [freeze(cluster, f"tenant-{index}") for index in range(number)]


def fail_once(cluster, pager, status):
    """Cause an event whose first delivery gets this status, and wait until the node has seen the failure."""
    statuses = iter([status])
    pager.respond = lambda _: next(statuses, 204)
    reason = freeze(cluster, "first")
    wait_until("the delivery fails", lambda: count(cluster, "deliveries_total", "failed"))
    return reason


@pytest.fixture
def cluster(make_cluster, pager):
    return make_cluster(1, config={"webhooks": [pager.start().config()]})


@pytest.mark.matrix_except("429-seconds")
@pytest.mark.parametrize(
    ("status", "form"),
    [(429, "seconds"), (503, "seconds"), (503, "date")],
)
def test_retry_after_pauses_the_whole_webhook(cluster, pager, status, form):
    # A date is rounded down to a whole second.
    value = "2" if form == "seconds" else formatdate(time.time() + 5, usegmt=True)
    pager.response_headers["Retry-After"] = value
    reasons = [fail_once(cluster, pager, status), *events(cluster, 2)]

    assert all(pager.wait_accepted(reason) for reason in reasons)
    assert gaps(pager.deliveries)[0] >= 2
    assert len(pager.deliveries) == len(reasons) + 1


@pytest.mark.matrix
def test_a_429_without_retry_after_pauses_the_webhook_for_the_backoff(cluster, pager):
    pager.respond = lambda _: 429
    first = freeze(cluster, "first")
    wait_until("the third attempt fails", lambda: count(cluster, "deliveries_total", "failed") >= 3)
    pager.respond = lambda _: 204

    assert pager.wait_accepted(freeze(cluster, "second")) and pager.wait_accepted(first)
    assert gaps(pager.deliveries)[2] >= 4


@pytest.mark.matrix
@pytest.mark.parametrize("value", ["soon", "-1", "Thu, 01 Jan 2015 00:00:00 GMT"])
def test_an_invalid_or_past_retry_after_does_not_stop_retries(cluster, pager, value):
    pager.response_headers["Retry-After"] = value
    assert pager.wait_accepted(fail_once(cluster, pager, 503))
    assert gaps(pager.deliveries)[0] >= 1


@pytest.mark.matrix
def test_an_enormous_retry_after_leaves_the_message_queued(cluster, pager):
    pager.response_headers["Retry-After"] = str(2**64 - 1)
    fail_once(cluster, pager, 429)
    freeze(cluster, "second")
    wait_until("both messages are queued", lambda: count(cluster, "pending") == 2, 10)
    holds_for("nothing is sent", lambda: len(pager.deliveries) == 1, 3)


@pytest.mark.matrix
def test_after_a_pause_messages_go_one_at_a_time_until_the_queue_is_empty(cluster, pager):
    pager.response_headers["Retry-After"] = "3"
    reasons = [fail_once(cluster, pager, 429)]
    pager.respond = lambda _: time.sleep(0.4) or 204
    reasons += events(cluster, 4)
    assert all(pager.wait_accepted(reason) for reason in reasons)
    assert min(gaps(pager.deliveries)) >= 0.4

    wait_idle(cluster, "pager")
    pager.deliveries.clear()
    pager.respond = lambda _: time.sleep(2) or 204
    assert all(pager.wait_accepted(reason) for reason in events(cluster, 4))
    assert min(gaps(pager.deliveries)) < 2


@pytest.mark.matrix
def test_a_410_pauses_the_webhook_and_fails_doctor_but_drops_nothing(cluster, pager):
    reasons = [fail_once(cluster, pager, 410), freeze(cluster, "second")]
    [node] = cluster.nodes

    holds_for("nothing is sent", lambda: len(pager.deliveries) == 1, 3)
    assert count(cluster, "pending") == 2
    assert any(all(text in line for text in ("ERROR", "410", "pager")) for line in node.log.splitlines())
    doctor = cluster.cli("doctor", check=False)
    [line] = (line for line in doctor.stdout.splitlines() if line.split()[:2] == ["FAIL", "webhooks"])
    assert doctor.returncode == 1 and "410" in line

    node.stop()
    assert node.try_start()
    assert all(pager.wait_accepted(reason) for reason in reasons)


def test_slack_gets_one_message_a_second(make_cluster, pager):
    cluster = make_cluster(1, config={"webhooks": [pager.start().config(format="slack")]})
    events(cluster, 3)
    assert all(pager.wait_accepted(f"tenant-{index}") for index in range(3))
    assert min(gaps(pager.deliveries)) >= 1 - TOLERANCE_S
    assert count(cluster, "failing") == 0
