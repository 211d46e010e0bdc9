"""A request to a gateway is resent only after the gateway's own errors."""

import pytest

from ringfence._common.dual import block
from ringfence._request.resends import MAX_RESENDS, Resends

from .support import problem, response


@pytest.fixture(params=["blocking", "async"])
def prepare(request, cluster, monkeypatch):
    """Return a function that tells whether the request of a response is resent."""

    async def run_in_place(function, *args, **options):
        return function(*args)

    monkeypatch.setattr("anyio.sleep", cluster.blocking_io.sleep)
    monkeypatch.setattr("anyio.to_thread.run_sync", run_in_place)
    resends = Resends(cluster.held_lease().run, 60)
    if request.param == "async":
        return lambda received: block(resends.async_prepare(received))
    return resends.prepare


def test_an_upstream_response_or_unknown_outcome_is_final(prepare):
    assert not prepare(response(200))
    assert not prepare(response(503, {"error": "overloaded"}))
    assert not prepare(response(502, error="outcome_unknown"))
    assert not prepare(response(422, {"operation": "op_1", "state": "queued"}, error="fingerprint_conflict"))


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


def test_nothing_is_resent_after_the_wait(cluster, prepare):
    cluster.clock.sleep(60)
    assert not prepare(response(503, error="overloaded"))
