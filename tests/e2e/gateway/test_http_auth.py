"""Credentials for the upstream, and the ways in which an agent presents its own."""

import base64
from contextlib import closing
from urllib.parse import parse_qs, parse_qsl, quote, unquote, unquote_plus

import pytest
from botocore.auth import S3SigV4Auth, SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from harness import wait_until
from harness.api import HTTP
from harness.gateway import MockUpstream, Reply

from .http_support import SECRET, TICKET, TICKETS, masked, result


def basic(pair):
    return "Basic " + base64.b64encode(pair.encode()).decode()


@pytest.mark.parametrize(
    ("auth", "name", "encode"),
    [
        ('type = "bearer"', "Authorization", "Bearer {}".format),
        ('type = "basic", username = "bot"', "Authorization", lambda secret: basic(f"bot:{secret}")),
        ('type = "header", name = "Private-Token"', "Private-Token", str),
        ('type = "header", name = "Authorization", prefix = "token "', "Authorization", "token {}".format),
    ],
    ids=["bearer", "basic", "header", "prefixed header"],
)
def test_the_current_secret_replaces_the_run_credential(make_agent, upstream, auth, name, encode):
    agent = make_agent(auth=f'{{ {auth}, secret_file = "secret" }}')
    headers = {name: encode(agent.run.api.token), "Idempotency-Key": "k"}
    for method in ("GET", "POST"):
        assert HTTP.request(method, agent.gateway.url + TICKETS, headers=headers).is_success
        assert upstream.requests[-1].headers[name] == encode(SECRET)
    agent.gateway.write_file("secret", "rotated-secret\r\n")
    wait_until(
        "the new secret is used",
        lambda: agent.create().is_success and upstream.requests[-1].headers[name] == encode("rotated-secret"),
    )
    upstream.script(Reply(200, [SECRET, "rotated-secret"]))
    assert agent.read().json() == [masked(SECRET), masked("rotated-secret")]


def test_a_missing_secret_costs_nothing(make_agent, upstream):
    agent = make_agent()
    (agent.gateway.directory / "secret").unlink()
    assert (agent.create("k").status_code, upstream.requests) == (503, [])
    agent.gateway.write_file("secret", SECRET)
    assert result(agent.create("k")) == 201


def token(name, expires_in=3600):
    return Reply(200, {"access_token": name, "token_type": "Bearer", "expires_in": expires_in})


@pytest.fixture
def issuer():
    with closing(MockUpstream()) as mock:
        yield mock


def oauth2(issuer, extra=""):
    return (
        f'{{ type = "oauth2", token_url = "{issuer.url}", client_id = "bot", secret_file = "secret"{extra} }}'
    )


def test_concurrent_calls_share_one_oauth2_token(make_agent, upstream, issuer, background):
    agent = make_agent(auth=oauth2(issuer, ', scopes = ["a", "b"], audience = "api"'))
    issuer.script(token("access-1"))
    assert all(response.is_success for response in background.map(agent.read, [TICKET] * 5))
    assert {request.headers["authorization"] for request in upstream.requests} == {"Bearer access-1"}
    [request] = issuer.requests
    assert parse_qs(request.body.decode()) == {
        "grant_type": ["client_credentials"],
        "scope": ["a b"],
        "audience": ["api"],
    }
    assert (
        unquote_plus(base64.b64decode(request.headers["authorization"].split()[1]).decode())
        == f"bot:{SECRET}"
    )


def test_an_expired_or_rejected_oauth2_token_is_replaced(make_agent, upstream, issuer):
    agent = make_agent(auth=oauth2(issuer, ", secret_in_body = true"))
    issuer.script(token("access-1", 0), token("access-2"), token("access-3"))
    upstream.script(Reply(201), Reply(401))
    assert [result(agent.create(key)) for key in "abb"] == [201, 401, 201]
    assert [request.headers["authorization"][-1] for request in upstream.requests] == ["1", "2", "3"]
    assert parse_qs(issuer.requests[0].body.decode())["client_secret"] == [SECRET]


def test_the_oauth2_token_is_obtained_before_the_write_starts(make_agent, upstream, issuer, background):
    agent = make_agent(auth=oauth2(issuer))
    gate = issuer.hold(400, {"error": "invalid_client", "error_description": SECRET})
    pending = background.submit(agent.create, "k")
    issuer.wait_for(1)
    assert [operation["state"] for operation in agent.operations()] == ["queued"]
    gate.set()
    response = pending.result()
    assert (response.status_code, upstream.requests) == (503, [])
    assert "invalid_client" in response.text and SECRET not in response.text
    issuer.script(token("access-1"))
    assert result(agent.create("k")) == 201


@pytest.mark.parametrize(
    ("service", "signer_type", "session"),
    [("execute-api", SigV4Auth, None), ("s3", S3SigV4Auth, "session/token+1")],
)
def test_sigv4_signatures_match_botocore(make_agent, upstream, service, signer_type, session):
    auth = f'type = "aws_sigv4", region = "eu-west-1", service = "{service}", access_key_id_file = "id"'
    auth += ', session_token_file = "session"' if session else ""
    agent = make_agent(
        'query = ["*"]',
        auth=f'{{ {auth}, secret_file = "secret" }}',
        files={"id": "AKIDEXAMPLE\n", "session": f"{session}\n"},
        env={"AWS_ACCESS_KEY_ID": "ignored", "AWS_SESSION_TOKEN": "ignored"},
    )
    assert agent.read(f"{TICKETS}?z=a+b&a=%2F%2B&a=1&flag").is_success
    assert agent.update(path="/tracker/projects/ops/files/a%20b/%C3%A9+x=:~").is_success
    assert agent.create(
        body=b"", headers={"Authorization": "AWS4-HMAC-SHA256 x", "X-Amz-Security-Token": agent.run.api.token}
    ).is_success
    signer = signer_type(Credentials("AKIDEXAMPLE", SECRET, session), service, "eu-west-1")
    for sent in upstream.requests:
        fields = dict(field.rstrip(",").split("=") for field in sent.headers["authorization"].split()[1:])
        headers = {name: sent.headers[name] for name in fields["SignedHeaders"].split(";")}
        # botocore signs a URL as it is spelled, but a server first decodes the query, and S3 also the path.
        path, _, query = sent.path.partition("?")
        url = upstream.url + (quote(unquote(path)) if service == "s3" else path)
        request = AWSRequest(sent.method, url, headers, sent.body, parse_qsl(query, keep_blank_values=True))
        request.context["timestamp"] = headers["x-amz-date"]
        text = signer.string_to_sign(request, signer.canonical_request(request))
        assert (fields["Credential"], fields["Signature"]) == (
            signer.scope(request),
            signer.signature(text, request),
        )
        assert headers.get("x-amz-security-token") == session
        assert service != "s3" or headers["x-amz-content-sha256"] == signer.payload(request)
