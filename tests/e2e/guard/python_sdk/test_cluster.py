"""Approvals, receipts, the fences stream and key rotation."""

import json

import pytest

from guard.sql.examples import Example
from guard.sql.support import COMMAND, CREATE, PREVIEW, Releases, error_of, set_rules
from harness import wait_until

from .support import CURRENT, approve, claim, revoke

# The framework has no part in the connection to the cluster.
ONE_PER_SDK = ["fastapi", "express"]


def test_only_the_approved_command_is_written(cluster, releases, run, name):
    _, grant, headers = approve(cluster, run, name)
    assert error_of(releases.put(name, grant, headers | {"Ringfence-Approval": None})) == (
        409,
        "approval_required",
    )
    assert error_of(releases.put(name, grant, headers, {"artifact": "2.0.0"})) == (409, "approval_mismatch")
    assert releases.get(name).status_code == 404
    assert releases.put(name, grant, headers).headers["etag"] == '"1"'
    assert releases.get(name).json() == COMMAND


@pytest.mark.matrix_except("fastapi-True", "express-True")
@pytest.mark.parametrize("approved", [True, False])
def test_audit_reconcile_finds_the_receipt(cluster, releases, run, name, approved):
    if approved:
        operation, grant, headers = approve(cluster, run, name)
    else:
        operation, headers = f"/v1/operations/{claim(run, name)['id']}", CREATE | {"Idempotency-Key": name}
        grant = run.acquire(f"release/{name}")["grant"]
        run.start(run.call("GET", operation))
    auditor = cluster.role("auditor")
    for sent in (headers | PREVIEW, headers, headers, CREATE):
        releases.put(name, grant, sent)

    def stages():
        records = auditor.call("GET", f"/v1/audit?resource=release/{name}")["items"]
        return [record["stage"] for record in records if "receipt" in record["event"] and record["key_hash"]]

    def reconcile():
        flags = ["--strict", "--resource", f"release/{name}", "--output", "json"]
        result = cluster.cli("audit", "reconcile", *flags, token=auditor.token, check=False)
        return result.returncode, json.loads(result.stdout)["agree"]

    wait_until("the receipts arrive", lambda: "rejected" in stages())
    assert list(dict.fromkeys(stages())) == ["completed", "replayed", "rejected"]
    assert reconcile() == (1, 0)
    run.call("POST", f"{operation}/complete", {"state": "succeeded"})
    wait_until("the journal and the target agree", lambda: reconcile() == (0, 1))


def test_withdrawn_approval_is_rejected(cluster, releases, run, name):
    operation, grant, headers = approve(cluster, run, name)
    assert releases.put(name, grant, headers | PREVIEW).json()["refused"] is None
    run.call("POST", f"{operation}/complete", {"state": "failed"})
    assert releases.eventual_error(name, grant, headers) == (409, "approval_expired")


def test_grant_from_before_a_new_rule_must_be_renewed(cluster, releases, run, name):
    lease = run.acquire(f"release/{name}")
    set_rules(cluster, {"scope": f"release/{name}", "approval": "per_operation"})
    stale = {"If-Match": '"999"'}
    wait_until("the guard has the rule", lambda: releases.put(name, lease["grant"], stale).status_code == 503)
    assert releases.put(name, lease["grant"], CREATE).json()["field"] == "grant"

    renewed = run.call("POST", f"/v1/leases/{lease['id']}/renew", {})
    assert error_of(releases.put(name, renewed["grant"], CREATE)) == (409, "approval_required")


def test_revoked_lease_is_rejected(cluster, releases, run, name):
    lease = run.acquire(f"release/{name}")
    revoke(cluster, lease)
    assert releases.eventual_error(name, lease["grant"], CREATE) == (409, "stale_fence")


@pytest.mark.matrix
@pytest.mark.parametrize("kind", ONE_PER_SDK)
def test_stream_survives_the_loss_of_each_node(kind, make_cluster, dsn, tmp_path, name, cleanup):
    cluster = make_cluster()
    example = Example(kind, tmp_path, dsn, cluster.urls, cluster.role("target").token)
    run, releases = cluster.run(), Releases(cleanup.enter_context(example).url)
    for node in cluster.nodes:
        release = f"{name}-{node.id}"
        lease = run.acquire(f"release/{release}")
        node.kill()
        try:
            revoke(cluster, lease)
            assert releases.eventual_error(release, lease["grant"], CREATE) == (409, "stale_fence")
        finally:
            node.start().wait_ready()


@pytest.mark.matrix_except("express")
@pytest.mark.parametrize("kind", ONE_PER_SDK)
def test_writes_continue_across_a_key_rotation_and_an_outage(kind, make_cluster, dsn, tmp_path, name):
    cluster = make_cluster(1)
    run, [node] = cluster.run(), cluster.nodes
    older = run.acquire(f"release/{name}")
    run.call("DELETE", f"/v1/leases/{older['id']}")
    with Example(kind, tmp_path, dsn, cluster.urls, cluster.role("target").token) as example:
        releases = Releases(example.url)
        cluster.binaries.cli("cluster", "keygen", cluster.directory / "new.pem")
        node.config["signing.key_files"] = ["new.pem", "signing.pem"]
        node.stop()
        node.start().wait_ready()
        renew = f"/v1/leases/{run.acquire(f'release/{name}')['id']}/renew"
        old_header = older["grant"].partition(".")[0]
        wait_until(
            "the new key signs", lambda: not run.call("POST", renew, {})["grant"].startswith(old_header)
        )
        grant = run.call("POST", renew, {})["grant"]
        assert error_of(releases.put(name, grant, CURRENT)) == (412, "stale_version")
        node.kill()
        assert error_of(releases.put(name, older["grant"], CREATE)) == (409, "stale_fence")
        assert error_of(releases.put(name, grant, CREATE)) == (200, None)
