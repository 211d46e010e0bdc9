"""After a restore, the console claims nothing about the time between the backup and the restore."""

import shutil

import pytest
from playwright.sync_api import expect

from approvals.rules.tenant import Run, Tenant
from gateway.http_support import is_replay

from .browser import check_appearance
from .history import ORDER, start_charge
from .scenarios import approval_page, pending
from .tab import navigate
from .test_activity import verdict
from .test_duplicates import expect_verdict, wait_for_receipts

RESTORED = "The cluster was restored at"
DONE, FAILED, LOST, QUEUED = (f"{name}-7f3a9c1e-5d2e44b0" for name in ("done", "failed", "lost", "queued"))


def restore(cluster, backup):
    [node] = cluster.nodes
    node.stop()
    shutil.rmtree(node.data_dir)
    options = ["--config", node.config_file, "--keep-tokens", "--freeze=false"]
    node.binaries.cli("cluster", "restore", backup, *options)
    node.start().wait_ready()


def charge(run, key, state="succeeded"):
    run.complete(start_charge(run, key, command={"for": key}), state)


def test_only_an_operation_that_finished_before_the_backup_is_exact(make_cluster, open_console, tmp_path):
    tenant = Tenant(cluster := make_cluster(1))
    run = Run(tenant).acquire(ORDER)
    charge(run, DONE)
    charge(run, FAILED, "failed")
    _, open_at_backup = pending(tenant)
    cluster.cli("cluster", "backup", tmp_path / "backup")
    charge(run, LOST)
    charge(run, QUEUED)
    restore(cluster, tmp_path / "backup")

    page = open_console(f"/ui/activity?key={LOST}", "auditor", tenant=tenant)
    expect(page.get_by_text(RESTORED)).to_be_visible()
    run = Run(tenant).acquire(ORDER)
    charge(run, LOST)
    for key in (DONE, FAILED, QUEUED):
        run.claim(key, resource=ORDER, action="charge", command={"for": key})
    for query, headline, kind in (
        (f"key={DONE}", "Executed once", "once"),
        (f"key={FAILED}", "Not executed", "none"),
        (f"key={QUEUED}", "Outcome unknown", "unknown"),
        (f"resource={ORDER}", "A repeat cannot be ruled out", "unknown"),
        (f"key={LOST}", "Executed at least once", "unknown"),
    ):
        navigate(page, f"/ui/activity?{query}")
        expect_verdict(page, headline, kind)
        expect(verdict(page).get_by_text(RESTORED)).to_have_count(int(kind == "unknown"))
    check_appearance(page, "restored")

    for path in (f"/ui/operations/{open_at_backup['id']}", approval_page(open_at_backup)):
        navigate(page, path)
        expect(page.get_by_text(RESTORED)).to_contain_text("it may have been executed")


@pytest.mark.matrix
def test_a_gateway_write_that_was_sent_again_is_not_executed_once(
    make_cluster, make_agent, open_console, tmp_path
):
    tenant = Tenant(cluster := make_cluster(1))
    agent = make_agent(tenant=tenant)
    assert agent.create(DONE, body={"title": DONE}).is_success
    cluster.cli("cluster", "backup", tmp_path / "backup")
    assert agent.create(LOST, body={"title": LOST}).is_success
    restore(cluster, tmp_path / "backup")

    agent = make_agent(tenant=tenant)
    assert [is_replay(agent.create(key, body={"title": key})) for key in (DONE, LOST)] == [True, False]
    wait_for_receipts(tenant, 1)
    page = open_console(f"/ui/activity?key={LOST}", "auditor", tenant=tenant)
    expect_verdict(page, "Executed at least once", "unknown")
    navigate(page, f"/ui/activity?key={DONE}")
    expect_verdict(page, "Executed once", "once")
