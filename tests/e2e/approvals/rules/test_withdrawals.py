"""Targets that follow the fences stream reject the statements of withdrawn approvals."""

import json
import sqlite3
import time
from contextlib import closing, contextmanager

import pytest

from harness import wait_until
from harness.api import HTTP

from .tenant import GATED, Run, outcome

EXPIRED = (409, "approval_expired")
# A write that expects this version never succeeds, so a test can poll with it until the withdrawal arrives.
WRONG_VERSION = 999


@pytest.mark.parametrize("delivery", ["live", "snapshot"])
def test_the_statement_of_a_failed_operation_is_rejected(tenant, make_target, delivery):
    run = Run(tenant).acquire()
    operation = run.claim()
    tenant.approve(operation)
    statement = run.start(operation)

    def deploy(version=None):
        return outcome(run.deploy(releases, operation, statement, version))

    def preview_refusal():
        return run.deploy(releases, operation, statement, preview=True).json()["refused"]

    if delivery == "live":
        releases = make_target("releases", follow=True)
        assert preview_refusal() is None
        assert deploy(WRONG_VERSION) == (412, "stale_version")
    run.complete(operation, "failed")
    if delivery == "snapshot":
        releases = make_target("releases", follow=True)

    wait_until("the target has the withdrawal", lambda: deploy(WRONG_VERSION) == EXPIRED)
    assert preview_refusal()
    assert deploy() == EXPIRED
    assert releases.get("/v1/releases/prod-eu").status_code == 404


@pytest.mark.parametrize(
    ("name", "resource", "action", "path", "body"),
    [
        ("groups", "group/a", "replace", "/v1/groups/a/members", {"members": ["ann"]}),
        (
            "notification-policy",
            "notification-policy/a",
            "update",
            "/v1/notification-policies/a",
            {"destinations": [], "severity": "low"},
        ),
    ],
)
def test_a_sqlite_target_keeps_a_withdrawal_across_a_restart(
    tenant, make_target, name, resource, action, path, body
):
    tenant.set_rules({"scope": resource, "actions": [action], "approval": "per_operation"})
    target, run = make_target(name, follow=True), Run(tenant).acquire(resource)
    operation = run.claim(resource=resource, action=action, command=body)
    tenant.approve(operation)
    headers = {"Ringfence-Approval": run.start(operation), "If-Match": f'"{WRONG_VERSION}"'}

    def write():
        return outcome(target.write("PUT", path, run.lease["grant"], body, headers, operation["key"]))

    assert write() == (412, "stale_version")
    run.complete(operation, "failed")
    wait_until("the target has the withdrawal", lambda: write() == EXPIRED)
    # A guard applies a withdrawal from memory until it has stored it.
    with closing(sqlite3.connect(target.db)) as db:
        wait_until("it is stored", lambda: db.execute("SELECT 1 FROM ringfence_withdrawals").fetchall())
    target.kill()
    target = make_target(name, follow=False)
    assert write() == EXPIRED


def test_a_completed_write_is_still_replayed_after_the_withdrawal(tenant, make_target):
    releases, run = make_target("releases", follow=True), Run(tenant).acquire()
    operation = run.claim()
    tenant.approve(operation)
    statement = run.start(operation)
    first = run.deploy(releases, operation, statement)
    run.complete(operation)

    later = run.claim()
    tenant.approve(later)
    later_statement = run.start(later)
    run.complete(later, "failed")
    wait_until(
        "the target has a later withdrawal",
        lambda: outcome(run.deploy(releases, later, later_statement, WRONG_VERSION)) == EXPIRED,
    )
    retry = run.deploy(releases, operation, statement)
    assert outcome(retry) == 200
    assert retry.headers["etag"] == first.headers["etag"]


@contextmanager
def fence_messages(target, query):
    with HTTP.stream("GET", f"{target.urls[0]}/v1/fences{query}", headers=target.headers) as response:
        lines = response.raise_for_status().iter_lines()
        yield (json.loads(line.removeprefix("data:")) for line in lines if line.startswith("data:"))


@pytest.mark.parametrize("query", ["", "?withdrawals=true"])
def test_only_subscribers_that_opt_in_receive_withdrawals(tenant, query):
    def withdraw():
        operation = Run(tenant).claim()
        tenant.approve(operation)
        tenant.cancel(operation)
        return operation["approval"]

    in_snapshot = withdraw()
    with fence_messages(tenant.target, query) as messages:
        events = next(messages)
        live = withdraw()
        last = Run(tenant).acquire().lease["id"]
        while not any(event.get("lease") == last for event in events):
            events += next(messages)
    withdrawals = [event for event in events if "lease" not in event]
    assert {event["withdrawn"] for event in withdrawals} == ({in_snapshot, live} if query else set())
    assert all(event["until_unix_ms"] > time.time() * 1000 for event in withdrawals)


def test_a_grant_from_before_a_change_of_policy_must_be_renewed(tenant, make_target):
    tenant.set_rules()
    releases, run = make_target("releases", follow=True), Run(tenant).acquire()

    def deploy(key):
        return outcome(run.deploy(releases, {"key": f"deploy-of-{key}"}, None, WRONG_VERSION))

    assert outcome(run.deploy(releases, {"key": "deploy-of-first"}, None)) == 200
    tenant.set_rules(GATED)
    wait_until("the target has the new version", lambda: deploy("second") == (503, "busy"))
    assert outcome(run.deploy(releases, {"key": "deploy-of-first"}, None)) == 200, "a retry is still replayed"

    run.lease = run.api.call("POST", f"/v1/leases/{run.lease['id']}/renew", {})
    assert deploy("second") == (409, "approval_required")
