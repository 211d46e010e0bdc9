"""The ending of a function reaches the cluster, and later calls replay it."""

from decimal import Decimal

import pytest

from ringfence import Failed, Gone, OutcomeUnknown
from ringfence._values.results import NOT_STORED

from ..support import CREATOR_TOKEN, RUN_TOKEN, problem
from .slot import CHARGED, CLAIM, COMPLETE, KEY, RESOLVE, operation, raising


def test_a_result_is_reported_and_replayed(cluster, slot):
    assert slot.call(lambda: Decimal("1.5"), returns=Decimal) == Decimal("1.5")
    [report] = cluster.sent(COMPLETE)
    assert (report.body, report.token) == ({"state": "succeeded", "result": {"body": "1.5"}}, RUN_TOKEN)

    cluster.on(CLAIM, operation(**report.body))
    assert (slot.call(returns=Decimal), slot.runs) == (Decimal("1.5"), 1)
    assert [(each.key, each.body) for each in cluster.sent(CLAIM)] == [(KEY, slot.request)] * 2


def test_a_failure_is_reported_and_replayed(cluster, slot):
    for _ in range(2):
        with pytest.raises(Failed, match="failed: declined"):
            slot.call(raising(Failed("declined")))
        cluster.on(CLAIM, operation(**cluster.sent(COMPLETE)[0].body))
    assert slot.runs == 1


@pytest.mark.parametrize("error", [OutcomeUnknown("lost"), problem(503, "no_leader")])
def test_a_report_is_retried_through_an_outage(cluster, slot, error):
    cluster.on(COMPLETE, error, {})
    assert slot.call() == "charged"
    assert [each.body for each in cluster.sent(COMPLETE)] == [CHARGED, CHARGED]
    assert slot.options.unreported == {}


def test_the_next_call_reports_an_unreported_result(cluster, slot):
    cluster.on(COMPLETE, problem(503, "no_leader"))
    assert slot.call() == "charged"
    cluster.on(CLAIM, operation("running"))
    assert slot.call() == "charged"

    cluster.requests.clear()
    cluster.on(CLAIM, operation("unknown"))
    cluster.on(COMPLETE, {})
    assert (slot.call(), slot.runs) == ("charged", 1)
    assert [each.body for each in cluster.sent(COMPLETE)] == [CHARGED]


@pytest.mark.parametrize(
    "error", [problem(401, "token_expired"), problem(410, "run_ended"), problem(403, "forbidden")]
)
def test_the_creator_reports_for_a_run_that_cannot(cluster, slot, error):
    cluster.on(COMPLETE, error, problem(403, "forbidden"))
    slot.call()
    assert [(each.token, each.body) for each in cluster.sent(COMPLETE)] == [
        (RUN_TOKEN, CHARGED),
        (CREATOR_TOKEN, CHARGED),
    ]
    assert cluster.sent(RESOLVE)[0].body.items() > CHARGED.items()


def test_a_success_is_reported_even_if_its_result_is_too_large(cluster, slot):
    cluster.on(COMPLETE, problem(400, "invalid_field"), {})
    assert slot.call() == "charged"
    report = cluster.sent(COMPLETE)[1].body
    assert report == {"state": "succeeded", "result": {"reference": NOT_STORED}}

    cluster.on(CLAIM, operation(**report))
    with pytest.raises(Gone, match="succeeded"):
        slot.call()
    assert slot.runs == 1


def test_the_first_call_returns_a_result_that_cannot_be_stored(cluster, slot):
    result = object()
    assert slot.call(lambda: result) is result
    assert cluster.sent(COMPLETE)[0].body["state"] == "succeeded"
