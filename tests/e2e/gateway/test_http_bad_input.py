"""Bad requests get a clear error, and nothing reaches the upstream."""

import pytest

from approvals.tenant import Run, Tenant
from harness import Api
from harness.api import HTTP

from .http_support import BODY, FORM, JSON, TICKET, TICKETS, result


@pytest.fixture
def agent(make_agent, upstream):
    yield make_agent(top="limits.request_bytes = 2000", create='show = ["/title"]')
    assert upstream.requests == []


def test_unknown_routes(agent):
    for path in (
        "/",
        "/tracker",
        "/other/projects/ops/tickets",
        f"{TICKET}/",
        f"{TICKET}/x",
        f"/{TICKET}",
        "/tracker/projects//tickets",
    ):
        assert result(agent.read(path)) == (404, "not_found"), path
    for method in ("DELETE", "POST", "OPTIONS", "TRACE"):
        assert result(agent.send(method, TICKET)) == (404, "not_found"), method


def test_ambiguous_paths(agent):
    for name in (
        "..",
        ".",
        "a/../b",
        "%2e%2E",
        ".%2e/b",
        "%252e%252e",
        "..;/b",
        "a%2Fb",
        "a%5Cb",
        "a//b",
        "a%00",
        "a%0d%0ab",
        "%ff",
        "%c0%ae",
    ):
        assert result(agent.update(path=f"/tracker/projects/ops/files/{name}")) == (400, "invalid_field"), (
            name
        )


def test_bad_parameters_are_named(agent):
    for tail, field in (("x", "id"), ("-1", "id"), ("1.0", "id"), ("9" * 30, "id"), ("1?sudo=root", "sudo")):
        response = agent.update(path=f"{TICKETS}/{tail}")
        assert (response.status_code, response.json()["field"]) == (400, field)


def test_bad_bodies(agent):
    for body, expected in (
        (b"{", (400, "malformed_json")),
        (b"[" * 1500, (400, "malformed_json")),
        (b'{"title":1,"title":2}', (400, "duplicate_field")),
        (b'{"title":1,"Title":2}', (400, "invalid_field")),
        (b" " * 2001, (413, "body_too_large")),
    ):
        assert result(agent.create(body=body, headers=JSON)) == expected, body[:30]
    assert result(agent.create(body=b'{"title":1}', headers=FORM)) == (415, "unsupported_media_type")
    assert result(agent.send("GET", TICKET, BODY)) == (400, "invalid_field")
    chunked = HTTP.post(
        agent.gateway.url + TICKETS, headers=agent.run.api.headers, content=iter([b" " * 2001])
    )
    assert result(chunked) == (413, "body_too_large")


def test_bad_headers(agent):
    assert result(agent.read(headers={"Range": "bytes=0-9"})) == (400, "invalid_field")
    assert result(agent.create("")) == (400, "idempotency_key_missing")
    assert result(agent.create("k" * 256)) == (400, "idempotency_key_invalid")
    for name, value in (
        ("X-HTTP-Method-Override", "DELETE"),
        ("Content-Encoding", "gzip"),
        ("Ringfence-Preview", "true"),
    ):
        assert result(agent.create(headers={name: value})) == (400, "invalid_field"), name


def test_only_a_live_run_of_the_tenant_is_served(agent, tenant, cluster):
    assert result(agent.gateway.get(TICKET)) == (401, "unauthenticated")
    revoked, foreign = agent.other(), Run(Tenant(cluster)).acquire("tickets/ops/**")
    revoked.revoke()
    for token, status in (
        ("nonsense", 401),
        (revoked.run.api.token, 401),
        (agent.run.lease["grant"], 401),
        (tenant.admin.token, 403),
        (agent.gateway.api.token, 403),
        (foreign.api.token, 403),
    ):
        for method in ("GET", "POST"):
            assert agent.gateway.request(Api([], token), method, TICKETS).status_code == status


def test_reserved_characters_stay_encoded(make_agent, upstream):
    path = "/projects/ops/files/a%20b/%C3%A9%3F%23%3B?q=a%26b%3Dc"
    assert result(make_agent('query = ["q"]').update(path=f"/tracker{path}")) == 200
    assert upstream.requests[0].path == path
