"""Only a guard's own response tells a worker which writes exist."""

import json
from dataclasses import replace

import httpx
import pytest

from ringfence import Unavailable
from ringfence._common.dual import block
from ringfence._job import lookup
from ringfence._job.lookup import GuardRecord, Lookups
from ringfence._keys.route import Part, RoutingNames

from ..support import URL, response, response_from, vectors


def found(is_fenced=True):
    body = {"records": {"key": {"state": "succeeded", "status": 201}}, "fenced": is_fenced}
    return response(200, body, outcome="lookup", guard="guard-1")


def add_key(request):
    request.headers["Idempotency-Key"] = "key"
    return request


class Service:
    """Responds with each of `replies` in turn, and repeats the last."""

    def __init__(self):
        self.replies, self.requests = [found()], []

    def __call__(self, request):
        self.requests.append(request)
        reply = self.replies.pop(0) if len(self.replies) > 1 else self.replies[0]
        if isinstance(reply, Exception):
            raise reply
        return reply


@pytest.fixture
def service():
    return Service()


@pytest.fixture(params=["the SDK's client", "the caller's client"])
def lookups(request, cluster, service, monkeypatch):
    transport, http = httpx.MockTransport(service), None
    if request.param == "the SDK's client":
        monkeypatch.setattr(lookup, "_plain_client", lambda *_: httpx.Client(transport=transport))
    else:
        http = httpx.Client(transport=transport, auth=("other", "account"), follow_redirects=True)
    return Lookups(cluster.held_lease(), http, RoutingNames([]))


@pytest.fixture
def look_up(cluster, lookups):
    return lambda *parts: block(lookups.send(cluster.session, f"POST {URL}", parts, ["key"]))


@pytest.mark.parametrize("is_fenced", [True, False])
def test_a_lookup_returns_the_guards_records(service, look_up, is_fenced):
    service.replies = [found(is_fenced)]
    result = look_up()
    assert result.records == {"key": GuardRecord("succeeded", 201, None, None)}
    assert (result.is_fenced, result.guard) == (is_fenced, "guard-1")


def test_a_lookup_takes_the_route_and_credential_of_its_write(service, look_up):
    parts = {
        Part("x-tenant", "a"),
        Part("authorization", "Bearer own"),
        Part("?db", "1"),
        Part("?shard", "2"),
    }
    assert parts <= set(look_up(*sorted(parts)).parts)

    [sent] = service.requests
    assert (sent.method, sent.url) == ("GET", f"{URL}?db=1&shard=2")
    assert json.loads(sent.headers["Ringfence-Lookup"]) == {
        "method": "POST",
        "keys": ["key"],
        "responses": False,
    }
    assert (sent.headers["Ringfence-Grant"], sent.headers["Cache-Control"]) == (
        "grant_1",
        "no-cache, no-store",
    )


@pytest.mark.parametrize("case", vectors("lookups"), ids=lambda case: case["name"])
def test_a_lookup_ends_as_in_the_other_clients(service, look_up, case):
    failures = {"tls": "[SSL: CERTIFICATE_VERIFY_FAILED]", "connect": "Connection refused"}
    service.replies = [
        httpx.ConnectError(failures[case["failure"]]) if "failure" in case else response_from(case)
    ]
    try:
        result = "found" if look_up() else "unsupported"
    except Unavailable:
        result = "failed"
    assert result == case["result"]


def test_a_lookup_follows_no_redirect(service, look_up):
    service.replies = [httpx.Response(307, headers={"Location": "/elsewhere"}), found()]
    assert look_up() is None


def test_a_temporary_failure_is_retried(service, look_up):
    service.replies = [
        *map(response, (408, 429, 500, 502)),
        response(401, {"error": "grant_expired"}),
        response(400, {"retryable": True}),
        httpx.ReadTimeout(""),
        ConnectionResetError(),
        found(),
    ]
    assert "key" in look_up().records


def test_a_lasting_outage_is_an_error_without_the_query(service, look_up):
    service.replies = [httpx.ConnectError(f"no route to {URL}?token=secret")]
    with pytest.raises(Unavailable, match="no route") as raised:
        look_up()
    assert "secret" not in str(raised.value)


def test_a_resend_has_the_writes_content_and_auth(cluster, service, lookups):
    block(lookups.request(cluster.session, "PUT", URL, {"If-Match": '"1"'}, b"body", add_key))
    [sent] = service.requests
    assert (sent.method, sent.url, sent.content) == ("PUT", URL, b"body")
    assert (sent.headers["If-Match"], sent.headers["Idempotency-Key"]) == ('"1"', "key")


@pytest.mark.parametrize("kind", [httpx.Client, httpx.AsyncClient])
def test_an_async_job_uses_the_client_for_the_url_and_keeps_a_resends_key(
    cluster, service, kind, monkeypatch
):
    async def run_in_place(function, **options):
        return function(**options)

    monkeypatch.setattr("asyncio.to_thread", run_in_place)
    lease, session = cluster.held_lease(), replace(cluster.session, blocking=False)
    lease.blocking = False
    clients = {URL: kind(transport=httpx.MockTransport(service))}
    lookups = Lookups(lease, clients.__getitem__, RoutingNames([]))
    assert "key" in block(lookups.send(session, f"POST {URL}", (), ["key"])).records

    block(lookups.request(session, "PUT", URL, {}, b"body", add_key))
    assert (service.requests[1].content, service.requests[1].headers["Idempotency-Key"]) == (b"body", "key")
