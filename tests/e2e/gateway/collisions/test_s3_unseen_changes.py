"""Warnings and `ringfence run accept`, with the AWS CLI under `exec`."""

import pytest

from approvals.rules.tenant import Run

from ..presets.exec_support import operations

DOWNLOAD, UPLOAD = "aws s3 cp s3://BUCKET/plan plan", "echo ours >plan; aws s3 cp plan s3://BUCKET/plan"


def marked(tenant, mark):
    """Return the keys of the writes whose check has the mark."""
    found = (each for each in operations(tenant) if (each.get("check") or {}).get(mark))
    return sorted(each["resource"].split("/", 2)[2] for each in found)


@pytest.mark.matrix
def test_a_write_over_an_outside_change_is_sent_with_a_warning(s3, tenant):
    s3.options = 'unseen_changes = "warn"'
    agent = s3.under_exec()
    s3.store.put("plan", b"start")
    agent.run(DOWNLOAD)
    s3.store.put("plan", b"theirs")
    finished = agent.attempt(UPLOAD)
    assert (finished.returncode, s3.store.get("plan")) == (0, b"ours\n"), finished.stderr
    [warning] = finished.stderr.splitlines()
    assert warning.startswith("ringfence: warning: ") and "plan" in warning and "outside ringfence" in warning
    assert agent.attempt("aws s3 rm s3://BUCKET/plan").stderr == ""
    assert marked(tenant, "unseen_change") == ["plan"]


@pytest.mark.matrix
def test_a_read_that_another_run_made_stale_is_never_only_a_warning(s3, tenant):
    s3.options = 'unseen_changes = "warn"'
    agent = s3.under_exec()
    s3.store.put("plan", b"start")
    agent.run(f"{DOWNLOAD}; echo draft | aws s3 cp - s3://BUCKET/plan")
    s3.rival_run().put("plan", b"theirs")
    assert "stale_version" in agent.attempt(UPLOAD).stderr
    assert s3.store.get("plan") == b"theirs"
    agent.run(f"{DOWNLOAD}; echo ours >>plan; aws s3 cp plan s3://BUCKET/plan")
    assert marked(tenant, "conflict") == ["plan"]


@pytest.mark.matrix
def test_the_creator_of_a_run_accepts_a_clean_up_of_one_scope_only(s3, tenant):
    run, rival = Run(tenant), s3.rival_run()
    agent, scope = s3.under_exec(run), f"files/{s3.store.bucket}/tmp/**"
    agent.run("aws s3 ls --recursive s3://BUCKET")
    for key in ("kept", "tmp/a", "tmp/b"):
        rival.put(key, b"theirs")
    tenant.cluster.cli("run", "accept", scope, "--run", run.id, token=tenant.orchestrator.token)
    assert "stale_version" in agent.attempt("aws s3 rm --recursive s3://BUCKET").stderr
    assert s3.store.list_keys() == ["kept"]
    assert marked(tenant, "conflict") == ["tmp/a", "tmp/b"]


@pytest.mark.matrix
def test_accept_does_not_cover_a_later_change(s3):
    agent, rival = s3.under_exec(), s3.rival_run()
    rival.put("plan", b"start")
    agent.run(f"ringfence run accept 'files/BUCKET/**'; {DOWNLOAD}")
    rival.put("plan", b"theirs")
    assert "stale_version" in agent.attempt(UPLOAD).stderr
    assert s3.store.get("plan") == b"theirs"


@pytest.mark.matrix
def test_a_run_cannot_accept_for_another(s3, tenant):
    run = Run(tenant)
    agent = s3.under_exec(run)
    s3.store.put("plan", b"start")
    agent.run(DOWNLOAD)
    s3.store.put("plan", b"theirs")
    accept = f"ringfence run accept files/BUCKET/plan --run {run.id}"
    assert s3.under_exec().attempt(accept).returncode != 0
    assert "stale_version" in agent.attempt(UPLOAD).stderr
    agent.run(f"{accept}; {UPLOAD}")
