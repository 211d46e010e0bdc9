"""Plain calls, streams and configuration."""

import json
import pickle
import threading

import pytest
import ringfence

from harness import wait_until
from harness.gateway import Reply

from .support import GATED, SCOPE, approve

SSE = {"Content-Type": "text/event-stream"}
COMPACTED = Reply(410, {"error": "revision_compacted", "category": "gone", "status": 410})


def test_operation_plan_and_audit(client, connect, tenant, run):
    tenant.set_rules(GATED)
    operation = run.create_operation(SCOPE, "add", {"member": "bob"}, key="add-bob")
    approve(connect("approver"))
    assert run.wait_for_approval(operation["approval"])["state"] == "approved"
    with run.lease(SCOPE) as lease:
        assert client.plan({"a": [SCOPE], "b": "item/b"})["waves"] == [["b"], ["a"]]
        run.start_operation(operation["id"], lease.id)
        assert run.get_approval(operation["approval"])["statement"]
        assert run.mark_unknown(operation["id"])["state"] == "unknown"
        run.complete_operation(operation["id"], "succeeded", {"status": 201})
    assert client.get_operation(operation["id"])["result"]["status"] == 201
    connect("target").add_receipt({"resource": "item/receipt", "stage": "completed"})
    auditor = connect("auditor")
    wait_until("the receipt is recorded", lambda: list(auditor.audit(resource="item/receipt")))
    records = list(auditor.audit(run=run.id))
    assert len(records) > 2 and list(client.journal(run.id, limit=2)) == records


def test_fences_start_with_a_snapshot_and_include_withdrawals(connect, tenant, run):
    tenant.set_rules(GATED)
    with run.lease(SCOPE) as lease, connect("target").fences() as stream:
        assert next(stream).events[0]["fence"] == lease.fence
        operation = run.create_operation(SCOPE, "add", key="add-bob")
        approve(connect("approver"))
        run.cancel_operation(operation["id"])
        assert next(event for batch in stream for event in batch.events)["withdrawn"] == operation["approval"]
        threading.Timer(0.05, stream.close).start()
        assert not any(batch.events for batch in stream)
    with pytest.raises(ringfence.Forbidden):
        next(run.fences())


def test_watch_resumes_after_a_revision(client, run):
    with client.watch(SCOPE) as events, run.lease(SCOPE):
        assert next(events)["type"] == "granted"
    with client.watch(SCOPE, after=events.revision) as resumed:
        assert next(resumed)["type"] == "ended"


def test_stream_handles_split_revisions_and_compaction(connect, relay):
    part, rest = 'data: ["a\u2028b"]\n\n'.encode(), b"id: r2\ndata: [2]\n\n"
    relay.script(Reply(200, part, SSE), COMPACTED, Reply(200, part + rest, SSE), COMPACTED)
    client = connect(url=relay.url)
    with client.fences("r1") as stream:
        assert next(stream) == ringfence.Batch(["a\u2028b", 2], "r2")
    assert [each.headers.get("Last-Event-ID") for each in relay.requests] == ["r1", "r1", None]
    with pytest.raises(ringfence.Gone):
        next(client.watch(after="r1"))


@pytest.mark.matrix
def test_idle_stream_outlasts_the_request_timeout(connect, relay):
    def chunks():
        threading.Event().wait(3.2)
        yield b"id: r1\ndata: [1]\n\n"

    relay.before = lambda _: Reply(headers=SSE, chunks=chunks())
    with connect(url=relay.url, timeout=3).watch() as events:
        assert next(events) == 1


def test_compact_grants(client, run):
    scopes = [f"repo/some/long/directory/file-{n}" for n in range(256)]
    with run.lease(scopes) as lease:
        size = len(lease.grant)
    with ringfence.Client(client.urls, run.token, compact_grants=True) as compact, compact.run() as joined:
        assert len(joined.lease(scopes, wait=1).acquire().grant) < size / 2


def test_errors_are_typed(client, run):
    for kind, code, call in [
        (ringfence.Unauthorized, "unauthenticated", ringfence.Client(client.urls, "wrong").run().start),
        (ringfence.ConfigurationError, "configuration", ringfence.Client(client.urls).run().start),
        (ringfence.Forbidden, "forbidden", client.audit_head),
        (ringfence.NotFound, "not_found", lambda: client.request("GET", "/v1/nothing")),
        (ringfence.InvalidRequest, "scope_too_broad", run.lease("all/**").acquire),
        (ringfence.InvalidRequest, "invalid_field", lambda: run.lease(SCOPE, ttl="10s")),
        (ringfence.InvalidRequest, "invalid_field", lambda: client.get_resource("../runs")),
        (ringfence.InvalidRequest, "invalid_field", lambda: client.run().lease(SCOPE)),
        (ringfence.InvalidRequest, "invalid_field", run.lease(SCOPE).headers),
    ]:
        with pytest.raises(kind) as raised:
            call()
        assert pickle.loads(pickle.dumps(raised.value)).code == code


@pytest.mark.parametrize(
    "headers",
    [{"Idempotency-Key": "mine"}, {"authorization": "Bearer mine"}, {"X-Note": "a\nb"}, {"X-Note": "é"}],
)
def test_header_that_cannot_be_sent_as_given_is_rejected(connect, relay, headers):
    with pytest.raises(ringfence.InvalidRequest):
        connect(url=relay.url, timeout=1).request("POST", "/v1/runs", {"name": "a"}, headers=headers)
    assert relay.requests == []


def test_header_names_are_case_insensitive(client, relay):
    with ringfence.Client(relay.url, compact_grants=True) as compact:
        compact.request("GET", "/.well-known/jwks.json", headers={"prefer": "mine"})
    assert relay.requests[0].headers.get_list("Prefer") == ["mine, compact-grant"]


def test_pickling_a_handle_says_what_to_pass_instead(client, run):
    with run.lease(SCOPE) as lease:
        for handle in (client, run, lease):
            with pytest.raises(TypeError, match=r"run\.token"):
                pickle.dumps(handle)


def test_duration_out_of_range_names_the_field_and_unit(run):
    with pytest.raises(ringfence.InvalidRequest, match=r"ttl_ms.*in seconds"):
        run.lease(SCOPE, ttl=10_000).acquire()


def test_local_directory_supplies_the_token_of_a_role(cluster, tenant, tmp_path, monkeypatch):
    local = {"nodes": [{"api": url} for url in cluster.urls], "tokens": {"admin": tenant.admin.token}}
    (tmp_path / "cluster.json").write_text(json.dumps(local))
    monkeypatch.setenv("RINGFENCE_DIR", str(tmp_path))
    with ringfence.Client(role="admin") as admin:
        assert admin.request("POST", "/v1/tokens", {"name": "ci", "role": "target"})["secret"]


def test_invalid_settings_are_rejected_without_connecting(tmp_path):
    url = "https://127.0.0.1"
    for settings in [
        {},
        {"directory": tmp_path},
        {"url": "127.0.0.1"},
        {"url": "http://me:secret@127.0.0.1"},
        {"url": url, "token": "secret\nline"},
        {"url": url, "token": ""},
        {"url": url, "ca_file": tmp_path / "missing"},
        {"url": url, "key_file": "key.pem"},
    ]:
        with pytest.raises(ringfence.ConfigurationError) as raised:
            ringfence.Client(**settings)
        assert "secret" not in str(raised.value)


def test_mutual_tls(make_cluster, binaries, tmp_path, monkeypatch):
    binaries.cli("cluster", "certs", "--dir", tmp_path, "--name", "ringfence", "--node", "1=127.0.0.1")
    ca, cert, key = (str(tmp_path / name) for name in ("ca.pem", "node-1.pem", "node-1-key.pem"))
    tls = {"api_cert_file": cert, "api_key_file": key, "client_ca_file": ca, "require_client_cert": True}
    [node] = make_cluster(1, config={f"tls.{k}": v for k, v in tls.items()}, start=False).nodes
    url = node.start("--bootstrap").url.replace("http", "https")
    monkeypatch.setenv("RINGFENCE_CLIENT_CERT_FILE", cert)
    monkeypatch.setenv("RINGFENCE_CLIENT_KEY_FILE", key)
    with ringfence.Client(url, ca_file=ca, timeout=60) as client:
        assert client.jwks()["keys"]
    with pytest.raises(ringfence.ConfigurationError, match="RINGFENCE_CA_FILE"):
        ringfence.Client(url).jwks()
