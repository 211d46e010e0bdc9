"""A run is credited with the time that it waits, and a lease knows when its run is what ends it."""

import pytest

from ringfence._common.dual import block
from ringfence._lease import lifetime, limits
from ringfence._lease.lifetime import Lifetime
from ringfence._lease.limits import Limits
from ringfence._transport.session import Reply

from .support import problem

EXTEND = "POST /v1/runs/run_1/extend"
HOUR_S, DAY_S = 3600, 86_400


class Run:
    def __init__(self, cluster, monkeypatch):
        self.cluster, self.at = cluster, 0
        monkeypatch.setattr(lifetime, "now", lambda: self.at)
        cluster.on(EXTEND, {})
        self.lifetime = Lifetime(cluster.session)
        self.lifetime.follow(Reply({"id": "run_1", "expires_in_ms": HOUR_S * 1000}, 0))

    @property
    def credits_s(self):
        return [sent.body["by_ms"] / 1000 for sent in self.cluster.sent(EXTEND)]

    def wait(self, duration_s):
        """Wake up whenever a waiter would, and check that the run is still active."""
        end = self.at + duration_s
        self.lifetime.begin_wait("lease")
        while self.lifetime.due_at < end:
            self.at = self.lifetime.due_at
            assert self.at < HOUR_S + sum(self.credits_s)
            block(self.lifetime.credit(True, only_if_due=True))
        self.at = end
        self.lifetime.end_wait("lease")
        block(self.lifetime.credit(True))


@pytest.fixture
def run(cluster, monkeypatch):
    return Run(cluster, monkeypatch)


def test_a_day_of_waiting_leaves_the_time_for_the_work(run):
    run.at = 600
    run.wait(DAY_S)
    assert sum(run.credits_s) == DAY_S
    assert run.credits_s[0] == 1500 and len(run.credits_s) < 60


def test_overlapping_waits_count_once_and_work_does_not(run):
    for run.at, event, lease in [(0, "begin", 1), (10, "begin", 2), (20, "end", 1), (30, "end", 2)]:
        getattr(run.lifetime, f"{event}_wait")(lease)
    run.at = 100
    run.wait(5)
    assert run.credits_s == [35]


def test_short_waits_are_credited_once_they_add_up_to_a_second(run):
    run.wait(0.75)
    assert run.credits_s == []
    run.wait(0.75)
    assert run.credits_s == [1.5]


def test_credit_stops_at_thirty_days(run):
    run.lifetime.note_extension(29 * DAY_S)
    run.lifetime.begin_wait("lease")
    run.at = 20 * DAY_S
    block(run.lifetime.credit(True, only_if_due=True))
    assert DAY_S - HOUR_S - 120 < sum(run.credits_s) < DAY_S - HOUR_S

    run.at = 29.9 * DAY_S
    block(run.lifetime.credit(True))
    assert len(run.credits_s) == 1 and run.lifetime.due_at > 30 * DAY_S


def test_credit_that_fails_in_an_outage_is_sent_again(run, cluster):
    cluster.on(EXTEND, problem(503, "no_leader"), {})
    run.wait(2000)
    assert run.credits_s == [1800, 1810, 190]


def test_refused_credit_is_not_sent_again(run, cluster):
    cluster.on(EXTEND, problem(409, "invalid_transition"))
    run.wait(10)
    run.wait(3000)
    assert run.credits_s == [10]


@pytest.mark.parametrize(
    ("terms", "renewals", "ends_with_run"),
    [
        ({}, [(3, 10, None)], False),
        ({}, [(3, 8, None)], True),
        ({}, [(3, 8, None), (5, 10, None)], False),
        ({"max_hold_ms": 11_000}, [(3, 8, None)], False),
        ({"max_hold_ms": 600_000}, [(3, 8, None)], True),
        ({"stall_ms": 30_000}, [(3, 10, 1), (25, 8, 1)], False),
        ({"stall_ms": 5000}, [(1, 5, 1), (2, 5, 2)], False),
        ({"stall_ms": 5000}, [(1, 5, 1), (2, 3, 2)], True),
    ],
)
def test_only_a_renewal_that_no_term_explains_shows_the_end_of_the_run(
    monkeypatch, terms, renewals, ends_with_run
):
    found = Limits({"ttl_ms": 10_000, **terms}, sent=0)
    for sent, left_s, progress in renewals:
        monkeypatch.setattr(limits, "now", lambda sent=sent: sent + 0.01)
        found.note_renewal(left_s * 1000, sent, progress or 0)
    assert found.ends_with_run == ends_with_run
