"""A request to a gateway is resent only after the gateway's own errors, and with its key if that is free."""

import pytest

from ringfence import Conflict
from ringfence._common.dual import block
from ringfence._request.resends import MAX_RESENDS, Resends
from ringfence._superseded.job_numbers import job_key

from .support import problem, response

CANCEL = "POST /v1/operations/op_1/cancel"


class JobExchange:
    has_job_key = True

    def replace_key(self, request, key):
        request.headers["Idempotency-Key"] = key

    def renumber(self, request, response):
        return request is response.request and response.headers.get("Ringfence-State") == "failed"


@pytest.fixture(params=["blocking", "async"])
def prepare(request, cluster, monkeypatch):
    """Return a function that tells whether the request of a response is resent."""

    async def run_in_place(function, *args, **options):
        return function(*args)

    monkeypatch.setattr("anyio.sleep", cluster.blocking_io.sleep)
    monkeypatch.setattr("anyio.to_thread.run_sync", run_in_place)
    run = cluster.held_lease().run
    run.keys.job = "job"
    resends = Resends(run, 60, JobExchange())
    if request.param == "async":
        return lambda received: block(resends.async_prepare(received.request, received))
    return lambda received: resends.prepare(received.request, received)


def conflict(state):
    return response(422, {"operation": "op_1", "state": state}, error="fingerprint_conflict")


def test_an_upstream_response_or_unknown_outcome_is_final(prepare):
    assert not prepare(response(200))
    assert not prepare(response(503, {"error": "overloaded"}))
    assert not prepare(response(502, error="outcome_unknown"))


def test_resends_fill_the_wait_and_then_stop(cluster, prepare):
    resent = [prepare(response(503, error="overloaded")) for _ in range(MAX_RESENDS + 1)]
    assert resent == [True] * MAX_RESENDS + [False]
    assert cluster.clock.elapsed_s == pytest.approx(60)


def test_a_pause_ends_when_its_operation_changes(cluster, prepare):
    cluster.on(
        "GET /v1/operations/op_1", {"state": "running"}, problem(503, "no_leader"), {"state": "succeeded"}
    )
    busy = response(409, {"operation": "op_1", "state": "running"}, error="operation_in_progress")
    busy.headers["Retry-After"] = "30"
    assert prepare(busy)
    assert cluster.clock.elapsed_s == 3


@pytest.mark.parametrize("state", ["queued", "canceled"])
def test_a_rejected_write_is_canceled_before_its_successor_gets_a_key(cluster, prepare, state):
    cluster.on(CANCEL, problem(409, "invalid_transition"), {"id": "op_1"})
    received = conflict(state)
    with pytest.raises(Conflict):
        prepare(received)
    assert "Idempotency-Key" not in received.request.headers

    assert prepare(received)
    assert received.request.headers["Idempotency-Key"] == job_key("job", "after op_1")


def test_a_write_that_may_have_applied_gets_no_successor(cluster, prepare):
    for state in ("running", "unknown", "succeeded"):
        assert not prepare(conflict(state))
    assert cluster.writes == []


def test_a_write_that_has_moved_to_another_number_is_resent(prepare):
    assert prepare(response(410, error="key_retired", state="failed"))


def test_nothing_is_resent_after_the_wait(cluster, prepare):
    cluster.clock.sleep(60)
    assert not prepare(response(503, error="overloaded"))
