"""The current server and CLI read the files that each release wrote."""

import json
import shutil
from contextlib import closing
from urllib.parse import urlsplit

import pytest

from harness import Api, wait_until
from harness.gateway import MockUpstream
from harness.selection import first_in_ci
from operating.data_files.damage import is_compressed

from .clock import SOON_AFTER_S, backdated
from .freezes import Freezes
from .levels import HOLD, MIN_SERVED_LEVEL, levels, wait_level_raised
from .names import Names
from .releases import PREVIOUS, RELEASES, matrix_since, matrix_with, only, since
from .replication import append_entries, snapshots
from .state import assert_preserved, replay, visible_state
from .webhooks import send_webhooks


def assert_same_state(cluster, expected):
    for tenant, tokens in expected["tokens"].items():
        assert_preserved(expected["state"][tenant], visible_state(cluster.urls, tokens), tenant)


def assert_retries_replay(cluster, release):
    for request in release.read_json("keyed-requests.json.xz"):
        if request["body"].get("steps"):
            assert_saga_is_not_claimed_again(cluster, request)
            continue
        if request["body"].get("resource") == "deploy/eu/superseded":
            del request["retry"]["body"]["approval"]  # This retry requests a new approval, with a random ID.
        assert_preserved(request["retry"], replay(cluster.urls, request), request["path"])


def assert_saga_is_not_claimed_again(cluster, request):
    response = Api(cluster.urls, request["token"]).send(
        "POST", request["path"], request["body"], request["key"]
    )
    assert (response.status_code, response.json().get("field")) == (400, "steps"), response.text


def assert_chain_continues(cluster, old_head):
    export, head = cluster.directory / "export.jsonl", cluster.directory / "head.json"
    head.write_text(json.dumps(old_head))
    auditor, old_size = cluster.role("auditor"), old_head["size"]
    wait_until("a new head is signed", lambda: auditor.call("GET", "/v1/audit/head")["size"] > old_size)
    cluster.cli("audit", "export", export, token=auditor.token)
    cluster.cli("audit", "verify", export, "--head", head)


def assert_export_is_readable(binaries, directory):
    export = directory / "export.jsonl"
    binaries.cli(
        "audit", "verify", export, "--keys", directory / "jwks.json", "--head", directory / "head.json"
    )
    new = binaries.cli("audit", "decrypt", export, "--key-file", directory / "audit.key").stdout.splitlines()
    old = (directory / "decrypted.jsonl").read_text().splitlines()
    assert old
    assert_preserved([json.loads(line) for line in old], [json.loads(line) for line in new])


def test_the_log_replays_to_the_same_state_and_journal(stored, expected, release):
    node = stored.nodes[0]
    node.config[HOLD] = PREVIOUS.level
    # A node discards the journal after its last snapshot, and writes that part again from the log.
    segments = {file: file.read_bytes().rstrip(b"\0") for file in node.data_dir.glob("a*/*.wal")}
    stored.start()
    assert_same_state(stored, expected)
    # A raise of the level can move more operations to the archive.
    expected["metrics"].pop("ringfence_archived_operations", None)
    # A sole node moves its fences past the clock when it starts.
    assert node.metric("ringfence_fence") >= expected["metrics"].pop("ringfence_fence")
    assert_preserved(expected["metrics"], node.metrics())
    assert_chain_continues(stored, expected["audit_head"])
    assert levels(stored) == {PREVIOUS.level}
    assert (
        segments and [file for file, old in segments.items() if not file.read_bytes().startswith(old)] == []
    )
    assert_retries_replay(stored, release)


@matrix_since("0.1.0")
def test_the_state_survives_a_snapshot_at_the_new_level(stored, expected, release):
    node = stored.start().nodes[0]
    wait_level_raised(stored)
    node.stop()
    before = snapshots(node)
    node.config["raft.snapshot_every"] = 100
    node.start().wait_ready()
    run = stored.role("orchestrator", tenant="new").call("POST", "/v1/runs", {"name": "filler"})
    append_entries(stored, Api(stored.urls, run["token"]), 100)
    wait_until("a snapshot is written", lambda: snapshots(node) - before)
    node.kill()
    node.start().wait_ready()
    assert_same_state(stored, expected)
    assert_retries_replay(stored, release)


def test_the_keyed_requests_cover_every_route_that_takes_a_key():
    def route(path):
        return tuple(part for part in path.split("/") if part.isalnum())

    keyed = {
        route(path)
        for path, item in PREVIOUS.read_json("openapi.json")["paths"].items()
        if any(p.get("name") == "Idempotency-Key" for p in item.get("post", {}).get("parameters", []))
    }
    assert {route(request["path"]) for request in PREVIOUS.read_json("keyed-requests.json.xz")} == keyed


@matrix_since("0.1.0")
def test_the_audit_journal_continues_the_old_chain(opened, expected):
    assert_chain_continues(opened, expected["audit_head"])


@matrix_with("compressed.tar.xz")
def test_compressed_segments_serve_reads_retries_and_exports(unpack_node):
    cluster = unpack_node("compressed.tar.xz")
    for journal in ("audit", "archive"):
        assert is_compressed(min(cluster.nodes[0].data_dir.glob(f"{journal}/*.wal")))
    expected = json.loads((cluster.directory / "expected.json").read_text())
    assert_same_state(cluster.start(), expected)
    for request in expected["requests"]:
        if request["body"].get("steps"):
            assert_saga_is_not_claimed_again(cluster, request)
        else:
            replay(cluster.urls, request)
    assert_chain_continues(cluster, expected["audit_head"])


@matrix_since("0.1.1")
def test_sessions_freezes_and_held_runs_are_kept(recent, release):
    for read in release.read_json("feature-reads.json.xz"):
        response = Api(recent.urls, read["token"]).send("GET", read["path"])
        assert response.status_code == read["status"], response.text
        assert_preserved(read["body"], response.json(), read["path"])


@matrix_since("0.2.0")
def test_freezes_stay_in_force_until_they_are_lifted(recent, release):
    for record in release.read_json("freezes.json.xz").values():
        Freezes(recent, record).resume()


@matrix_since("0.2.0")
def test_a_worker_token_takes_over_its_job_and_creates_no_run(recent, expected):
    for tenant in ("snapshot", "default"):
        worker, orchestrator = (
            Api(recent.urls, expected["tokens"][tenant][name]) for name in ("worker", "orchestrator")
        )
        assert worker.send("POST", "/v1/runs", {"name": "own"}).status_code == 403

        [job] = (each["id"] for each in orchestrator.items("/v1/assignments") if each["job"] == "export")
        terms = {"strict": True, "queue_attempt": 3, "worker_name": "host-3:4711"}
        worker.call("POST", f"/v1/assignments/{job}/take", terms)
        attempts = worker.call("GET", f"/v1/assignments/{job}")["attempts"]
        assert {each["worker_name"] for each in attempts} == {f"host-{n}:4711" for n in (1, 2, 3)}


@matrix_with("permanent-keys.tar.xz")
@pytest.mark.parametrize("source", first_in_ci("data-directory", "backup"))
def test_slots_and_job_names_keep_their_principal(unpack_node, source):
    cluster = unpack_node("permanent-keys.tar.xz")
    [node] = cluster.nodes
    node.env |= backdated(SOON_AFTER_S)
    if source == "backup":
        shutil.rmtree(node.data_dir)
        options = ["--config", node.write_config(), "--keep-tokens", "--freeze=false"]
        cluster.binaries.cli(
            "cluster", "restore", cluster.directory / "cluster.backup", *options, env=node.env
        )
    wait_level_raised(cluster.start())

    names = Names(cluster, json.loads((cluster.directory / "names.json").read_text()))
    names.use("new")
    names.resume()


@matrix_since("0.1.1")
def test_a_webhook_continues_after_its_last_event(stored, cleanup):
    receiver = cleanup.enter_context(closing(MockUpstream()))
    send_webhooks(stored.nodes[0], receiver)
    admin = stored.start().role("admin", tenant="new")
    admin.call("POST", "/v1/gateway/freeze", {"frozen": True, "reason": "test"})
    assert receiver.wait_for(1).json()["data"]["tenant"] == "new"


def test_an_audit_export_verifies_and_decrypts(binaries, tmp_path, release):
    assert_export_is_readable(binaries, release.unpack("audit-export.tar.xz", tmp_path))


@pytest.mark.matrix
@matrix_since("0.1.0")
def test_a_head_of_another_journal_is_named_as_such(binaries, tmp_path, release, make_cluster):
    export, head = release.unpack("audit-export.tar.xz", tmp_path) / "export.jsonl", tmp_path / "other.json"
    auditor = make_cluster(1).role("auditor")
    wait_until("the first head is signed", lambda: auditor.send("GET", "/v1/audit/head").is_success)
    head.write_text(json.dumps(auditor.call("GET", "/v1/audit/head")))
    result = binaries.cli("audit", "verify", export, "--head", head, check=False)
    assert result.returncode == 1 and "the saved tree head is from cluster" in result.stderr, result.stderr


@since("0.1.1")
def test_a_redacted_audit_export_verifies_and_decrypts(binaries, tmp_path, release):
    assert_export_is_readable(binaries, release.unpack("audit-export-redacted.tar.xz", tmp_path))
    assert "redactions" in json.loads((tmp_path / "export.jsonl").read_text().splitlines()[-1])


@pytest.mark.matrix_except(f"{RELEASES[0]}-backup", f"{PREVIOUS}-*")
@pytest.mark.parametrize(
    ("release", "source"),
    [
        *((release, "backup") for release in RELEASES),
        *first_in_ci(*((release, "data-directory") for release in reversed(RELEASES))),
    ],
    ids=str,
)
def test_a_cluster_is_restored_from(source, stored, expected, tmp_path, release):
    node = stored.nodes[0]
    survivor = shutil.move(node.data_dir, tmp_path / "survivor")
    args = [release.path("cluster.backup")] if source == "backup" else ["--from-data-dir", survivor]
    stored.binaries.cli("cluster", "restore", *args, "--config", node.write_config(), "--keep-tokens")
    node.start().wait_ready()

    assert stored.operator.call("GET", "/v1/cluster")["cluster"] == expected["cluster"]
    admin, state = Api(stored.urls, expected["tokens"]["default"]["admin"]), expected["state"]["default"]
    assert_preserved(state["policies"], admin.call("GET", "/v1/policies"))
    assert_preserved(state["tokens"], admin.call("GET", "/v1/tokens")["items"])
    operations = [
        {k: op[k] for k in ("id", "key", "fingerprint", "command", "result")} for op in state["operations"]
    ]
    auditor = Api(stored.urls, expected["tokens"]["default"]["auditor"])
    assert_preserved(operations, auditor.call("GET", "/v1/operations")["items"])
    assert stored.run().acquire("app/new")["fence"] > expected["metrics"]["ringfence_fence"]
    if release.path("freezes.json.xz").exists():
        for record in release.read_json("freezes.json.xz").values():
            Freezes(stored, record).assert_restored()


@pytest.mark.matrix
@only("0.1.8")
@pytest.mark.parametrize("last_node", ["started", "removed"])
def test_a_cluster_at_a_lower_level_serves_once_every_member_has_reported(
    last_node, make_cluster, expected, release, tmp_path
):
    assert release.level < MIN_SERVED_LEVEL
    cluster = make_cluster(start=False)
    *first, last = cluster.nodes
    # Only the restore of a local cluster begins with several members.
    ports = [
        {"id": node.id, "api": urlsplit(node.url).port, "peer": int(node.peer_address.partition(":")[2])}
        for node in cluster.nodes
    ]
    (cluster.directory / "up.json").write_text(json.dumps({"nodes": ports}))
    options = ["--dir", cluster.directory, "--keep-tokens"]
    cluster.binaries.cli("cluster", "restore", release.path("cluster.backup"), *options)
    for node in cluster.nodes:
        node.config["node.data_dir"] += "/data"

    for node in first:
        node.start().wait_listening()
    cluster.cli("cluster", "backup", tmp_path / "backup")
    admin = Api([cluster.leader().url], expected["tokens"]["default"]["admin"])
    rejected = admin.request("GET", "/v1/policies")
    assert rejected.status_code == 503 and f"feature level {release.level}" in rejected.text, rejected.text
    assert [node.get("/readyz").status_code for node in first] == [503, 503]

    if last_node == "started":
        last.start().wait_ready()
    else:
        cluster.cli("cluster", "remove", last.id)
    wait_level_raised(cluster)
    assert_preserved(expected["state"]["default"]["policies"], admin.call("GET", "/v1/policies"))


@since("0.1.3")
def test_a_membership_record_reveals_a_lost_data_directory(make_cluster, binaries, release):
    config = make_cluster(1, start=False).nodes[0].write_config()
    shutil.copy(release.path("node.toml.cluster"), f"{config}.cluster")
    result = binaries.cli("serve", "--check", "--config", config, check=False)
    assert result.returncode != 0 and release.read_json("node.toml.cluster")["cluster"] in result.stderr, (
        result.stderr
    )
