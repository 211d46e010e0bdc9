"""A canary secret that the upstream echoes appears nowhere else."""

import base64
import html
import json
from contextlib import closing
from urllib.parse import quote, quote_plus

from approvals.audit.exports import export, records
from approvals.rules.tenant import Tenant
from harness.gateway import MockUpstream, Reply

from .http_support import SECRET, masked

TRACE = {"RINGFENCE_LOG": "trace"}
SESSION = "canary-session/9Hd+3Fs"


def encodings(secret):
    raw = secret.encode()
    return [
        secret,
        quote(secret),
        quote_plus(secret),
        html.escape(secret),
        secret.replace("/", "\\/"),
        raw.hex(),
    ] + [
        encode(b"x" * offset + raw).decode()
        for offset in range(3)
        for encode in (base64.b64encode, base64.urlsafe_b64encode)
    ]


def assert_absent(secret, place, content):
    # The first and last characters of base64 depend on the surrounding bytes.
    for encoded in encodings(secret):
        assert encoded[4:-4].encode() not in content, f"{encoded} is in {place}"


def test_a_secret_is_masked_across_chunks(make_agent, upstream):
    agent, text = make_agent(), f"<{' '.join(encodings(SECRET))}> {SECRET[:5]}".encode()
    for size in (1, 7, 50):
        upstream.default = Reply(chunks=[text[start : start + size] for start in range(0, len(text), size)])
        for response in (agent.read(), agent.create()):
            assert response.text.startswith(f"<{masked(SECRET)} ") and response.text.endswith(
                f"> {SECRET[:5]}"
            )
            assert_absent(SECRET, "the response", response.content)


def test_no_output_contains_the_canary(make_agent, make_cluster, upstream, tmp_path, cleanup):
    cluster, issuer = make_cluster(1, start=False), cleanup.enter_context(closing(MockUpstream()))
    [node] = cluster.nodes
    node.env.update(TRACE)
    tenant = Tenant(cluster.start())
    issuer.default = Reply(200, {"access_token": SESSION, "token_type": "bearer"})

    def echo(status):
        headers = {"X-Echo": SECRET, "Set-Cookie": f"s={SECRET}", "Location": f"/?s={quote_plus(SECRET)}"}
        return lambda request: Reply(status, ["echoed", dict(request.headers), encodings(SECRET)], headers)

    outputs = {}
    for auth in (
        '"bearer"',
        '"basic", username = "bot"',
        '"header", name = "X-Key"',
        f'"oauth2", token_url = "{issuer.url}", client_id = "bot"',
        '"aws_sigv4", region = "r", service = "s3", access_key_id_file = "id", session_token_file = "token"',
    ):
        agent = make_agent(
            auth=f'{{ type = {auth}, secret_file = "secret" }}',
            files={"id": "AKIDEXAMPLE", "token": SESSION},
            env=TRACE,
            tenant=tenant,
        )
        upstream.script(*map(echo, (200, 201, 400, 401, 500)))
        responses = [agent.read(), *(agent.create(agent.run.id + key) for key in "aabcd")]
        assert all("echoed" in response.text for response in responses)
        agent.resolve(agent.operation(responses[-1]), "failed")
        responses.append(agent.gateway.get("/metrics"))
        outputs[f"responses with {auth}"] = "".join(f"{each.headers.raw} {each.text}" for each in responses)
        outputs[f"log with {auth}"] = agent.gateway.log
        assert "TRACE" in agent.gateway.log
        assert agent.run.api.token not in agent.gateway.log + node.log
        assert agent.gateway.api.token not in agent.gateway.log + node.log
    cluster.cli("cluster", "backup", tmp_path / "backup")
    outputs["audit export"] = json.dumps(
        records(cluster, export(cluster, tenant.auditor, tmp_path / "audit"))
    )
    outputs["operations"] = json.dumps(agent.operations())
    outputs["backup"] = (tmp_path / "backup").read_text("latin-1")
    outputs["node log and metrics"] = node.log + node.get("/metrics").text
    assert "operation.complete" in outputs["audit export"]
    assert "echoed" in outputs["backup"] and "echoed" in outputs["operations"]
    for place, text in outputs.items():
        for secret in (SECRET, SESSION):
            assert_absent(secret, place, text.encode())
