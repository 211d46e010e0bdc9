"""A response counts as a rejection only if it proves that the write had no effect."""

from itertools import compress
from types import SimpleNamespace

import httpx
import pytest

from ringfence._request.evidence import evidence_in
from ringfence._request.proof_table import CODES
from ringfence._request.redirects import RedirectTrace
from ringfence._request.responses import deciding_response, guard_of, is_gateway_read, is_success
from ringfence._request.verdict import verdict_of

from .support import URL, response, response_from, vectors


def responses_of(case):
    for code in case.get("guard", ()):
        yield response_from({"status": CODES[code][0], "body": {"error": code}})
    for code in case.get("gateway", ()):
        yield response(CODES[code][0], error=code)
    yield from map(response, case.get("statuses", ()))
    yield from map(response_from, case.get("others", ()))


@pytest.mark.parametrize("case", vectors("responses"), ids=lambda case: case["name"])
def test_a_verdict_agrees_with_the_other_clients(case):
    for received in responses_of(case):
        for earlier, expected in case["verdicts"].items():
            evidence, key, *flags = verdict_of(received, earlier)
            words = [evidence, key, *compress(("resend", "conflict", "binds", "stored"), flags)]
            assert " ".join(words) == expected, (earlier, received, received.headers, received.text)


@pytest.mark.parametrize(("sends", "evidence"), [(1, "rejected"), (2, None)])
def test_a_rejection_says_nothing_about_a_resend_by_the_transport(sends, evidence):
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
