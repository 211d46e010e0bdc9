"""Clients that encode credentials, parse an error, read a stream or send a large body."""

import base64
import json
import re
import threading
from urllib.parse import parse_qsl, quote, unquote

import pytest
from botocore.auth import S3SigV4Auth, SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from harness import wait_until
from harness.api import HTTP
from harness.gateway import Reply

from .http_support import (
    APPROVAL,
    SECRET,
    TICKET,
    TICKETS,
    masked,
    result,
)

MAX_VIEW_BYTES = 16 << 10


def basic(pair):
    return "Basic " + base64.b64encode(pair.encode()).decode()


def stream(agent):
    return HTTP.stream("GET", agent.gateway.url + TICKET, headers=agent.run.api.headers)


def test_the_current_secret_replaces_a_basic_run_credential(make_agent, upstream):
    agent = make_agent(auth='{ type = "basic", username = "bot", secret_file = "secret" }')

    def sent(call):
        call(headers={"Authorization": basic(f"bot:{agent.run.api.token}")}).raise_for_status()
        return upstream.requests[-1].headers["authorization"]

    assert sent(agent.read) == sent(agent.create) == basic(f"bot:{SECRET}")
    agent.gateway.write_file("secret", "rotated-secret\r\n")
    wait_until("the new secret is used", lambda: sent(agent.create) == basic("bot:rotated-secret"))
    upstream.script(Reply(200, [SECRET, "rotated-secret"]))
    assert agent.read().json() == [masked(SECRET), masked("rotated-secret")]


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


def test_a_pending_write_reports_its_generated_key(make_agent):
    agent = make_agent(APPROVAL, create="key_optional = true")
    response = agent.create("")
    agent.approve(response)
    assert result(agent.create(re.search(r"Idempotency-Key: (.+?)\)", response.text)[1])) == 201


def test_a_read_that_never_pauses_is_streamed(make_agent, upstream):
    received, gave_up = threading.Event(), threading.Event()

    def ticks():
        for _ in range(200):
            yield b"tick\n"
            if received.wait(0.05):
                return
        gave_up.set()

    upstream.script(Reply(chunks=ticks()))
    with stream(make_agent()) as response:
        assert next(response.iter_lines()) == "tick" and not gave_up.is_set()
        received.set()


def test_a_read_is_streamed_beyond_the_response_limit(make_agent, upstream):
    agent, received = make_agent(top="limits.response_bytes = 1000"), threading.Event()

    def chunks():
        yield b"first\n"
        received.wait(60)
        yield b"." * 200_000

    upstream.script(Reply(chunks=chunks()))
    with stream(agent) as response:
        lines = response.iter_lines()
        assert next(lines) == "first"
        received.set()
        assert len(next(lines)) == 200_000


@pytest.mark.matrix_except("long value")
@pytest.mark.parametrize(
    ("body", "headers"),
    [
        ({"padding": "é" * 100_000, "amount": 990000}, {}),
        ({f"field{number}": number for number in range(10_000)}, {}),
        ({"k" * 100_000: 1}, {}),
        (b'"\n' * 100_000, {"Content-Type": "text/plain"}),
    ],
    ids=["long value", "many fields", "long name", "long text"],
)
def test_a_large_request_is_shortened_with_a_warning(make_agent, body, headers):
    agent = make_agent(APPROVAL)
    pending = agent.create("k", body, headers=headers)
    view = agent.view(pending)
    assert view["warnings"] and view["body_bytes"] > 100_000
    content = [view.get(member, "") for member in ("request", "headers", "fields", "text")]
    assert len(json.dumps(content, ensure_ascii=False, separators=(",", ":")).encode()) <= MAX_VIEW_BYTES
    agent.approve(pending)
    assert result(agent.create("k", body, headers=headers)) == 201
