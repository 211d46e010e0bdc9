"""A response counts as a rejection only if it proves that the write had no effect."""

from types import SimpleNamespace

import httpx
import pytest

from ringfence._request.redirects import RedirectTrace
from ringfence._request.responses import deciding_response, evidence_in, guard_of, is_gateway_read, is_success

from .support import URL, response


@pytest.mark.parametrize(
    ("statuses", "evidence"),
    [
        ((200, 204, 299), "done"),
        ((300, 307, 400, 409, 412, 429, 498), "rejected"),
        ((302, 303, 408, 499, 500, 504), None),
    ],
)
def test_a_bare_status(statuses, evidence):
    for status in statuses:
        assert evidence_in(response(status)) == evidence, status


@pytest.mark.parametrize(
    ("received", "evidence"),
    [
        (response(303, outcome="created"), "done"),
        (response(400, outcome="replayed"), "rejected"),
        (response(404, state="succeeded"), "done"),
        (response(500, state="failed"), "rejected"),
        (response(200, state="unknown"), None),
        (response(409, error="operation_in_progress"), None),
        (response(409, {"error": "outcome_unknown"}), None),
    ],
)
def test_a_guard_or_gateway_overrules_the_status(received, evidence):
    assert evidence_in(received) == evidence


@pytest.mark.parametrize(
    ("state", "evidence"),
    [(None, None), ("running", None), ("unknown", None), ("succeeded", "done"), ("failed", "spent")],
)
def test_an_error_about_the_key_describes_the_earlier_write(state, evidence):
    for code in ("fingerprint_conflict", "key_retired", "answer_too_large"):
        assert evidence_in(response(422, {"error": code, "state": state})) == evidence


@pytest.mark.parametrize(("sends", "evidence"), [(1, "rejected"), (2, None)])
def test_a_rejection_says_nothing_about_a_copy_that_the_transport_has_sent(sends, evidence):
    of_httpx, of_requests = response(412), response(412)
    trace = RedirectTrace(of_httpx.request)
    trace.sends, of_httpx.request.extensions["trace"] = sends, trace.blocking
    of_requests.raw = SimpleNamespace(retries=SimpleNamespace(history=["retry"] * (sends - 1)))
    assert evidence_in(of_httpx) == evidence_in(of_requests) == evidence


@pytest.mark.parametrize(
    ("hops", "deciding"),
    [
        ("POST 303, GET 404", 303),
        ("POST 303, GET 200", 303),
        ("POST 307, POST 201", 201),
        ("POST 307, POST 500", 500),
    ],
)
def test_the_write_itself_decides_among_redirects(hops, deciding):
    pairs = (each.split() for each in hops.split(", "))
    first, last = (response(int(status), request=httpx.Request(method, URL)) for method, status in pairs)
    # httpx also lists the responses to earlier requests of the same `auth=`.
    last.history = [response(200), first]
    assert deciding_response(first.request, last).status_code == deciding


def test_a_gateway_read_is_a_success_without_an_operation():
    assert is_gateway_read(response(200))
    assert not is_gateway_read(response(200, operation="op_1"))
    assert not is_gateway_read(response(300))


def test_only_a_valid_header_identifies_a_guard():
    assert guard_of(response(200, guard="guard-1")) == "guard-1"
    assert guard_of(response(200, guard="guard-1, guard-2")) is None
    assert guard_of(response(200)) is None


def test_the_success_of_another_write_with_the_key_is_not_this_ones():
    assert not is_success(response(422, state="succeeded", error="fingerprint_conflict"))
