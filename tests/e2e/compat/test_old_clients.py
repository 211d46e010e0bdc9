"""The previous release's CLI and guard work against a current cluster at its highest feature level."""

import json

import pytest

from guard.sql.support import claims_of, set_rules
from harness import wait_until

from .freezes import Freezes, leave_freezes
from .levels import wait_level_raised
from .targets import APPROVED, TARGETS, approve_release, assert_statement_admits_write
from .workload import COMMAND, Workload


@pytest.fixture
def cluster(old, make_cluster):
    cluster = make_cluster(1)
    wait_level_raised(cluster)
    return cluster


@pytest.fixture
def workload(cluster):
    return Workload(cluster.operator, "default").run()


@pytest.fixture
def cli(cluster, workload, old):
    def run(actor, *args):
        return cluster.cli(*args, "--output", "json", token=workload.tokens[actor], binaries=old).stdout

    return run


def test_the_cli_reads_state_and_holds_leases(cli, cluster, workload, old):
    for noun in ("run", "lease", "op", "approval", "token"):
        assert '"id"' in cli("admin", noun, "list")
    assert "per_operation" in cli("admin", "policy", "show")
    assert workload.lease["id"] in cli("admin", "resource", "show", "app/config")
    assert json.loads(cli("operator", "cluster", "status"))["leader"] == 1

    script = ["sh", "-c", "echo $RINGFENCE_FENCE"]
    fence = cluster.cli(
        "lease",
        "exec",
        "--scope",
        "app/x:exclusive",
        "--",
        *script,
        token=workload.tokens["rival"],
        binaries=old,
    ).stdout
    assert int(fence) > workload.lease["fence"]
    acquire = ["lease", "acquire", "--scope", "app/config:exclusive"]
    assert cluster.cli(*acquire, token=workload.tokens["rival"], binaries=old, check=False).returncode == 3


def test_the_cli_approves_and_watches_an_operation(cli, cluster, workload, old, spawn):
    revision = cluster.operator.call("GET", "/v1/cluster")["revision"]
    env = cluster.cli_env(workload.tokens["admin"])
    watch = spawn(old.ringfence, "watch", "--after", revision, "--output", "json", env=env)
    options = ["--key", "deploy-a1b2c3d4", "--command", json.dumps(COMMAND), "--lease", workload.lease["id"]]
    operation = json.loads(cli("holder", "op", "create", "deploy/eu/cli", "deploy", *options))
    cli("approver", "approval", "approve", operation["approval"], "--fingerprint", operation["fingerprint"])
    cli("holder", "op", "start", operation["id"])
    cli("holder", "op", "complete", operation["id"], "succeeded")
    cli("holder", "lease", "release", workload.lease["id"])
    events = (operation["approval"], "succeeded", "released")
    wait_until("the watch reports all events", lambda: all(event in watch.stdout for event in events))
    assert watch.running, watch.stderr


def test_the_cli_takes_a_backup_that_the_current_build_restores(cli, workload, make_cluster, tmp_path):
    cli("operator", "cluster", "backup", tmp_path / "backup")
    node = make_cluster(1, start=False).nodes[0]
    node.binaries.cli(
        "cluster", "restore", tmp_path / "backup", "--config", node.write_config(), "--keep-tokens"
    )
    node.start().wait_ready()
    assert workload.api("admin").at(node.url).call("GET", "/v1/operations")["items"]


def test_the_cli_exports_and_verifies_the_audit_journal(cli, cluster, workload, tmp_path):
    node, export, head = cluster.nodes[0], tmp_path / "export.jsonl", tmp_path / "head.json"
    wait_until("all records are signed", lambda: node.metric("ringfence_audit_unsigned_records") == 0)
    head.write_text(cli("auditor", "audit", "head"))
    cli("auditor", "audit", "export", export)
    cli("auditor", "audit", "verify", export, "--head", head)
    assert workload.lease["id"] in cli("auditor", "audit", "list")
    decrypt = ("audit", "decrypt", export, "--key-file", cluster.directory / "audit.key")
    assert workload.lease["id"] in cli("auditor", *decrypt)


def test_the_cli_lists_and_lifts_freezes(cluster, old):
    records = leave_freezes(cluster, "frozen")
    cluster.binaries = old
    for record in records.values():
        assert "incident 42" in cluster.cli("doctor", token=record["tokens"]["admin"], check=False).stdout
        Freezes(cluster, record).resume()


def test_the_guard_accepts_an_approval_statement(cluster, workload, old, make_service, postgres):
    service = make_service(APPROVED.example, cluster, db=postgres.create_database(), binaries=old)
    assert_statement_admits_write(
        service, **approve_release(workload.api("holder"), workload.api("approver"))
    )


def test_the_guard_is_bound_by_deny_and_patterns(make_cluster, old, make_service):
    cluster, policy = make_cluster(1), {"destinations": [], "severity": "low"}
    rules = [{"scope": "*/*/*", "approval": "none"}, {"scope": "*/*", "when": ["delete"], "deny": True}]
    set_rules(cluster, *rules)
    service, path = make_service("notification-policy", cluster, binaries=old), "/v1/notification-policies/a"
    grant = cluster.run().acquire("notification-policy/a/**")["grant"]
    assert "p" in claims_of(grant)["rules"][0]
    assert service.write("PUT", path, grant, policy, {"If-None-Match": "*"}).is_success
    deletion = service.write("DELETE", path, grant, None, {"If-Match": '"1"'})
    assert deletion.json()["error"] == "approval_required"


@pytest.mark.parametrize("store", TARGETS)
def test_the_guard_restarts_against_a_migrated_database(
    store, cluster, old, binaries, make_service, postgres
):
    target, run = TARGETS[store], cluster.run()
    db = postgres.create_database() if store == "postgres" else None
    # This instance keeps running while the other one migrates their database.
    running = make_service(target.example, cluster, db=db, binaries=old)
    stale = target.write_under_new_lease(running, run)
    current = target.write_under_new_lease(running, run, stale)
    for build in (binaries, old, binaries):
        restarted = make_service(target.example, cluster, db=running.db, binaries=build)
        for service in (restarted, running, restarted):
            target.assert_stale(service, stale["lease"]["grant"])
            target.assert_replayed(service, current["lease"]["grant"], current)
            assert target.write(service, current["lease"]["grant"]).is_success
            stale, current = current, target.write_under_new_lease(service, run, current)
        restarted.kill()
