"""A step sends one write, and calls it rejected only if no send can take effect."""

from dataclasses import replace

import httpx
import pytest

from ringfence import OutcomeUnknown, StepError, WriteRejected
from ringfence._common.dual import block
from ringfence._job.records import Entry, JobRecord, Write
from ringfence._job.step import UNRECORDED, Step, stale_condition
from ringfence._keys.route import Route

from ..support import URL, response

ENTRY = Entry(1, "key", "not_done")


class Job:
    """Lists what a step has recorded."""

    def __init__(self):
        self.events = []

    async def report(self, session, findings):
        self.events += findings

    async def announce(self, session, write):
        self.events.append(write)
        return replace(ENTRY, outcome="unknown")

    async def settle(self, session, only):
        self.events.append(f"settle {only}")
        return JobRecord([replace(ENTRY, outcome="done")], False, False, None)

    async def correct_route(self, session, entry):
        return replace(entry, route=Route())

    def unknown(self, entry, subject):
        return OutcomeUnknown(subject)


@pytest.fixture
def step():
    return Step(Job(), "charge", ENTRY)


def send(step, target, is_rejected):
    sent = step.admit(target, identity=target)
    sent.is_rejected, sent.response = is_rejected, response(412) if is_rejected else None
    sent.stop()


def test_a_second_write_is_refused_during_and_after_the_first(step):
    with step.run_once_call("slot"), pytest.raises(StepError, match="already made a write"):
        send(step, "POST /b", is_rejected=False)
    with pytest.raises(StepError, match="already made a write"):
        send(step, "POST /b", is_rejected=False)
    assert not step.is_unconfirmed


def test_an_ended_step_sends_nothing(step):
    step.is_running = False
    with pytest.raises(StepError, match="has ended"):
        send(step, "POST /a", is_rejected=False)


def test_a_fallback_may_follow_a_rejection(step):
    send(step, "POST /a", is_rejected=True)
    send(step, "POST /b", is_rejected=False)
    assert step.latest.target == "POST /b"


def test_no_fallback_follows_a_lost_write_even_if_its_retries_are_rejected(step):
    for is_rejected in (False, True, True):
        send(step, "POST /a", is_rejected)
        with pytest.raises(OutcomeUnknown):
            send(step, "POST /b", is_rejected=False)


@pytest.mark.parametrize(
    ("is_rejected", "outcome", "kind"),
    [
        (True, "not_done", WriteRejected),
        (True, "lost", WriteRejected),
        (True, "unknown", OutcomeUnknown),
        (False, "not_done", OutcomeUnknown),
    ],
)
def test_a_write_is_rejected_only_if_the_worker_and_the_cluster_agree(step, is_rejected, outcome, kind):
    send(step, "POST /a", is_rejected)
    step.entry = replace(ENTRY, outcome=outcome)
    assert step.is_unconfirmed
    assert type(step.unconfirmed_error()) is kind


def test_a_finding_is_recorded_once_and_before_the_next_write(cluster, step):
    step.finding = finding = ENTRY.finding("rejected")
    write = Write("charge", "key", target="POST /a", route=Route(query=("db=1",)))
    for _ in range(2):
        block(step.announce(cluster.session, write.key, write.target, write.route))
    assert (step.job.events, step.entry.outcome) == ([finding, write, write], "unknown")


@pytest.mark.parametrize("header", ["If-Match", "Ringfence-If-Version"])
def test_a_stale_write_names_the_version_that_it_required(header):
    request = httpx.Request("PUT", URL, headers={header: "7"})
    assert stale_condition(request, response(412)) == "7"
    assert stale_condition(request, response(409, error="stale_version")) == "7"
    assert stale_condition(request, response(409)) is None


def test_long_conditions_are_shortened_but_stay_distinct():
    requests = (httpx.Request("PUT", URL, headers={"If-Match": "7" * 300 + last}) for last in "12")
    first, second = (stale_condition(each, response(412)) for each in requests)
    assert first != second and len(first) <= 256


def test_a_deferred_step_is_recorded_before_it_is_settled(cluster, step):
    step.entry = UNRECORDED
    assert block(step.settle(cluster.session)).outcome == step.entry.outcome == "done"
    assert step.job.events == [Write("charge"), "settle 1"]


@pytest.mark.parametrize(("is_rejected", "route"), [(False, Route()), (True, None)])
def test_the_route_of_a_lost_write_is_recorded_for_the_next_worker(cluster, step, is_rejected, route):
    send(step, "POST /a", is_rejected)
    block(step.note_failure(cluster.session))
    assert step.entry.route == route


def test_the_route_of_a_confirmed_write_is_left_alone(cluster, step):
    send(step, "POST /a", is_rejected=False)
    step.has_written = True
    block(step.note_failure(cluster.session))
    assert step.entry.route is None


@pytest.mark.parametrize(
    ("outcome", "kind", "status"),
    [("unknown", OutcomeUnknown, None), ("not_done", WriteRejected, 409), ("done", WriteRejected, None)],
)
def test_the_clusters_record_of_a_rejection_does_not_hide_an_unknown_outcome(step, outcome, kind, status):
    step.entry = replace(ENTRY, outcome=outcome, is_rejected=True, status=409)
    error = step.unconfirmed_error()
    assert (type(error), error.status) == (kind, status)


def test_the_rejection_of_a_run_once_write_reaches_the_job(step):
    stale = response(412, request=httpx.Request("PUT", URL, headers={"If-Match": "7"}))
    with pytest.raises(httpx.HTTPStatusError), step.run_once_call("slot"):
        step.note_run_once_rejection(stale)
        stale.raise_for_status()
    error = step.unconfirmed_error()
    assert (error.status, error.response, step.latest.stale_condition) == (412, stale, "7")
