"""Writes a single node's data directory and all fixtures that refer to its state."""

import json
from contextlib import ExitStack, closing
from pathlib import Path

from harness import Api, Cluster, Node, wait_until
from harness.gateway import MockUpstream

from .. import client_frames
from ..framing import frame, varint
from ..freezes import leave_freezes
from ..replication import CONFIG, append_entries, snapshots
from ..sdks import SDKS, run_worker
from ..state import replay, visible_state
from ..targets import approve_release
from ..waiters import Waiters
from ..webhooks import send_webhooks
from ..workload import Workload
from . import features, guards
from .build import Build
from .files import pack, pack_node, write_bytes, write_json
from .gateway import GatewayFixtures
from .transparent import TransparentFixtures


def write(build: Build, scratch: Path, output: Path) -> None:
    with ExitStack() as stack:
        cluster = stack.enter_context(closing(Cluster(scratch, build.binaries, 1, CONFIG)))
        receiver = stack.enter_context(closing(MockUpstream()))
        gateways, transparent = GatewayFixtures(cluster, stack), TransparentFixtures(cluster, stack)
        node = cluster.nodes[0]
        send_webhooks(node, receiver)
        cluster.start()
        write_bytes(output / "openapi.json.xz", node.get("/openapi.json").content)
        # The workload runs twice, so that its results are in the snapshot and in the log.
        in_snapshot = Workload(cluster.operator, "snapshot").run()
        gateways.run("snapshot", in_snapshot)
        _write_audit_export(cluster, in_snapshot.api("auditor"), output / "audit-export.tar.xz")
        # With a second tenant, an export hides the records of the other one.
        redacted = output / "audit-export-redacted.tar.xz"
        _write_audit_export(cluster, cluster.role("auditor", tenant="filler"), redacted)
        transparent.run("snapshot")
        freezes = leave_freezes(cluster, "snapshot")
        reads = features.use(cluster, "snapshot")
        filler = cluster.role("orchestrator", tenant="filler").call("POST", "/v1/runs", {"name": "filler"})
        append_entries(cluster, Api(cluster.urls, filler["token"]), 150)
        node.stop()
        before = snapshots(node)
        node.config |= {"raft.snapshot_every": 200_000, "operations.retention_days": 30}
        node.start().wait_ready()
        member = cluster.add_member()
        cluster.cli("cluster", "remove", member.id)
        member.kill()
        in_log = Workload(cluster.operator, "default").run()
        _write_signed_tokens(in_log, output)
        _write_sdk_steps(build, in_log, output)
        gateways.run("default", in_log)
        gateways.write(output)
        transparent.run("log")
        transparent.write(output)
        guards.write(cluster, in_log, output)
        write_json(output / "freezes.json.xz", freezes | leave_freezes(cluster, "log"))
        reads += features.use(cluster, "log")
        write_json(output / "feature-reads.json.xz", reads)
        features.wait_delivered(receiver)

        workloads = {"snapshot": in_snapshot, "default": in_log}
        tokens = {tenant: each.tokens for tenant, each in workloads.items()}
        tokens |= {tenant: record["tokens"] for tenant, record in transparent.tenants.items()}
        _write_expected_state(cluster, tokens, output)
        node.kill()
        assert before and snapshots(node) == before, "the last workload must be in the log only"
        pack_node(output / "node.tar.xz", cluster)

        node.start().wait_ready()
        requests = [r | {"retry": replay(cluster.urls, r)} for each in workloads.values() for r in each.keyed]
        write_json(output / "keyed-requests.json.xz", requests)
        _write_client_frames(node, in_log, output)
        stack.enter_context(closing(Waiters(cluster))).leave("queue")
        stack.enter_context(closing(Waiters(cluster))).leave_pools("pools")
        stack.enter_context(closing(Waiters(cluster))).leave_members("members")
        cluster.cli("cluster", "backup", output / "cluster.backup")


def wait_signed(node: Node) -> None:
    wait_until("all audit records are signed", lambda: node.metric("ringfence_audit_unsigned_records") == 0)


def _write_audit_export(cluster: Cluster, auditor: Api, archive: Path) -> None:
    wait_signed(cluster.nodes[0])
    names = ("export.jsonl", "audit.key", "head.json", "jwks.json", "decrypted.jsonl")
    export, key, head, jwks, decrypted = files = [cluster.directory / name for name in names]
    export.unlink(missing_ok=True)
    head.write_text(cluster.cli("audit", "head", "--output", "json", token=auditor.token).stdout)
    cluster.cli("audit", "export", export, token=auditor.token)
    jwks.write_text(cluster.nodes[0].get("/.well-known/jwks.json").text)
    decrypted.write_text(cluster.cli("audit", "decrypt", export, "--key-file", key).stdout)
    pack(archive, files)


def _write_signed_tokens(workload: Workload, output: Path) -> None:
    run = workload.api("holder")
    signed = {"credential": run.token, **approve_release(run, workload.api("approver"))}
    write_json(output / "signed-tokens.json", signed)


def _write_sdk_steps(build: Build, workload: Workload, output: Path) -> None:
    steps = {sdk: run_worker(sdk, build.source, workload.api("orchestrator")) for sdk in SDKS}
    write_json(output / "sdk-steps.json", steps)


def _write_expected_state(cluster: Cluster, tokens: dict[str, dict[str, str]], output: Path) -> None:
    node = cluster.nodes[0]
    wait_signed(node)
    gauges = ("fence", "leases", "runs", "tokens", "request_records")
    metrics = {f"ringfence_{name}": node.metric(f"ringfence_{name}") for name in gauges}
    assert all(metrics.values()), metrics
    expected = {
        "cluster": cluster.operator.call("GET", "/v1/cluster")["cluster"],
        "audit_head": Api(cluster.urls, tokens["default"]["auditor"]).call("GET", "/v1/audit/head"),
        "metrics": metrics,
        "tokens": tokens,
        "state": {tenant: visible_state(cluster.urls, each) for tenant, each in tokens.items()},
    }
    write_json(output / "node-state.json.xz", expected)


def _write_client_frames(node: Node, workload: Workload, output: Path) -> None:
    retry = next(request for request in workload.keyed if request["path"] == "/v1/leases")
    auth = {"authorization": f"Bearer {retry['token']}"}
    headers = auth | {"content-type": "application/json", "idempotency-key": f'"{retry["key"]}"'}
    sent = [
        client_frames.PREFACE + client_frames.encode_request(1, "GET", "/v1/policies", auth),
        client_frames.encode_request(300, "POST", retry["path"], headers, json.dumps(retry["body"]).encode()),
        frame(client_frames.CANCEL + varint(300)) + frame(client_frames.PING),
    ]
    pairs = zip(sent, client_frames.exchange(node.url, sent), strict=True)
    write_json(output / "client-frames.json", [{"sent": a.hex(), "response": b.hex()} for a, b in pairs])
