"""The writes of an undo are subject to rules, leases and approval, and are audited."""

import json

import pytest

from approvals.rules.tenant import Run
from harness.selection import first_in_ci

from ..effects.support import held, pending
from ..presets.exec_support import approve, deny
from .site import Report


@pytest.fixture
def bad(site, store):
    store.set(a="old-content", b="old-content", c="old-content")
    return site.ran(a="bad", b="bad", c="bad")


def without_approver(site, run):
    return site.start_undo(run, "--apply", "--token", site.tenant.orchestrator.token)


def test_one_approval_covers_the_plan_and_each_write_names_its_original(site, store, tenant, bad):
    site.plan(bad)
    assert tenant.approver.items("/v1/approvals") == []
    process = without_approver(site, bad)
    approval = held(tenant, process)
    shown = json.dumps(approval)
    assert all(f"docs/team/{name}" in shown for name in "abc") and "old-content" not in shown
    assert store.values(*"abc") == ["bad"] * 3

    approve(tenant, approval)
    undo = Report(process)
    assert undo.code == 0 and store.values(*"abc") == ["old-content"] * 3
    assert [each["approval"] for each in undo.events("approval")] == [approval["id"]]

    undo_run = undo.summary["undo_run"]
    originals, writes = (tenant.auditor.items("/v1/operations", run=run) for run in (bad, undo_run))
    assert {it["resource"]: it["undoes"] for it in writes} == {it["resource"]: it["id"] for it in originals}
    journal = tenant.auditor.items(f"/v1/runs/{undo_run}/journal")
    assert {it["id"] for it in writes} <= {record.get("operation") for record in journal}


def test_a_denial_stops_the_undo_and_no_decision_carries_over(site, store, tenant, bad):
    site.apply(bad, "--scope", "docs/team/a")
    process = without_approver(site, bad)
    deny(tenant, held(tenant, process), "leave it")
    assert Report(process).code and not pending(tenant)
    assert store.values(*"bc") == ["bad"] * 2
    site.apply(bad)
    assert store.values(*"bc") == ["old-content"] * 2


@pytest.mark.parametrize(("outside", "equal"), first_in_ci(("a", "b"), ("b", "a")))
def test_an_object_that_changes_during_the_approval_is_skipped(site, store, tenant, bad, outside, equal):
    process = without_approver(site, bad)
    approval = held(tenant, process)
    store.set(**{outside: "theirs"})
    site.ran("rival", **{equal: "bad"})
    approve(tenant, approval)
    undo = Report(process)
    assert (undo.code, undo.outcomes) == (1, {"a": "skipped", "b": "skipped", "c": "restored"})
    assert store.values(outside, equal, "c") == ["theirs", "bad", "old-content"]


def test_a_rule_can_deny_a_write_or_waive_its_approval(site, store, tenant, bad):
    tenant.set_rules({"scope": "docs/team/b", "deny": True}, {"scope": "docs/**", "approval": "none"})
    undo = Report(without_approver(site, bad))
    assert (undo.code, undo.verdicts) == (1, {"a": "restore", "b": "irreversible", "c": "restore"})
    assert "rule" in undo.planned["b"]["reason"] and not undo.events("approval")
    assert store.values(*"abc") == ["old-content", "bad", "old-content"]


@pytest.mark.matrix
@pytest.mark.parametrize(
    "rule", [{"approval": "per_operation"}, {"approval": "per_run"}, {"approval_after": 9}]
)
def test_one_approval_satisfies_each_kind_of_rule(site, store, tenant, bad, rule):
    tenant.set_rules({"scope": "docs/**", **rule})
    assert len(site.apply(bad).events("approval")) == 1
    assert store.values(*"abc") == ["old-content"] * 3


@pytest.mark.matrix
def test_a_rule_that_is_added_during_the_approval_applies(site, store, tenant, bad):
    process = without_approver(site, bad)
    approval = held(tenant, process)
    tenant.set_rules({"scope": "docs/team/b", "deny": True})
    approve(tenant, approval)
    assert Report(process).code == 1 and store.read("b") == "bad"


@pytest.mark.matrix
def test_a_freeze_stops_an_undo(site, store, tenant, bad):
    tenant.cluster.cli("gateway", "freeze", "--reason", "incident", token=tenant.admin.token)
    assert Report(site.start_undo(bad, "--apply")).code and store.values(*"abc") == ["bad"] * 3


@pytest.mark.matrix
def test_an_object_that_another_run_has_leased_is_not_written(site, store, tenant, bad):
    site.restart_with("[limits]\nwait_ms = 100")
    Run(tenant).api.acquire("docs/team/b")
    assert not site.apply(bad, code=1).is_back("b")
    assert store.values(*"abc") == ["old-content", "bad", "old-content"]
