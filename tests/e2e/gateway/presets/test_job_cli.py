"""`ringfence job` assigns, lists, shows and cancels jobs."""

import json

import pytest

from approvals.rules.tenant import Run, Tenant
from harness import Api, wait_until


@pytest.fixture
def cli(tenant):
    """Check the exit code, and return the output of a success or the message of a failure."""

    def run(*args, code=0, caller=tenant.orchestrator):
        result = tenant.cluster.cli("job", *args, token=caller.token, check=False)
        assert result.returncode == code, result.stdout + result.stderr
        return result.stderr if code else result.stdout.strip()

    return run


def take(worker, job):
    return worker.call("POST", f"/v1/assignments/{job}/take", {"strict": True, "ttl_ms": 300_000})


def finish(worker, job):
    Api(worker.urls, take(worker, job)["token"]).call("POST", f"/v1/assignments/{job}/finish", {})


def orchestrator(tenant, name):
    token = tenant.admin.call("POST", "/v1/tokens", {"name": name, "role": "orchestrator"})
    return Api(tenant.cluster.urls, token["secret"])


def test_assign_reserves_the_write_set_once(cli, tenant):
    options = ["--scope", "orders/7", "--worker", "packer-*", "--allow", "orders/**", "--lifetime", "1h"]
    job = cli("assign", "ship", *options)
    assert json.loads(cli("assign", "ship", *options, "--output", "json")) == {"id": job, "job": "ship"}
    assert "another" in cli("assign", "ship", "--scope", "orders/8", code=3)
    assert "orders/7" in cli("assign", "refund", "--scope", "orders/7", code=3)
    assert "--scope" in cli("assign", "refund", code=2)

    run = take(orchestrator(tenant, "packer-1"), job)
    assert run["allow"] == ["orders/**"] and run["expires_in_ms"] <= 3_600_000
    shown = cli("show", "ship")
    assert shown == cli("show", job, caller=tenant.auditor)
    assert all(part in shown for part in ("taken", "orders/7", run["id"], "packer-1", "no recorded writes"))


def test_list_has_the_open_jobs_first(cli, tenant):
    cli("assign", "open", "--scope", "orders/6")
    for name in ("older", "newer"):
        finish(tenant.orchestrator, cli("assign", name, "--scope", "orders/7"))

    assert [line.split()[1:5] for line in cli("list").splitlines()[1:]] == [
        ["open", "reserved", "yes", "0"],
        ["newer", "finished", "yes", "1"],
        ["older", "finished", "yes", "1"],
    ]
    finished = json.loads(cli("list", "--state", "finished", "--output", "json"))["items"]
    assert [each["job"] for each in finished] == ["older", "newer"]
    assert "reserved" in cli("list", "--state", "open", code=2)

    stranger = Tenant(tenant.cluster).orchestrator
    assert json.loads(cli("list", "--output", "json", caller=stranger))["items"] == []
    assert "not_found" in cli("show", finished[0]["id"], caller=stranger, code=1)


def test_only_redo_reopens_a_canceled_or_finished_job(cli, tenant):
    assign = ["assign", "ship", "--scope", "orders/7"]
    first = cli(*assign)
    for _ in range(2):
        assert "canceled" in cli("cancel", "ship")
    assert "was canceled" in cli(*assign, code=3)

    second = cli(*assign, "--redo")
    assert second != first and second in cli("show", first)
    finish(tenant.orchestrator, second)
    assert "already finished" in cli("cancel", "ship", code=3)
    assert "has finished" in cli(*assign, code=3)

    third = cli(*assign, "--redo")
    assert third in cli("cancel", first)
    assert Run(tenant).api.acquire("orders/7")["state"] == "held"


@pytest.mark.matrix
def test_cancel_keeps_an_expired_job_from_being_assigned_again(cli):
    name = "ship a+b & c"
    cli("assign", name, "--scope", "orders/7", "--expires-in", "1s")
    wait_until("the job has expired", lambda: "expired" in cli("show", name))
    assert "canceled" in cli("cancel", name)
    assert "was canceled" in cli("assign", name, "--scope", "orders/7", code=3)


def test_cancel_ends_nothing_unless_it_finds_exactly_one_job(cli, tenant):
    job = cli("assign", "ship", "--scope", "orders/7")
    other = orchestrator(tenant, "other")
    assert "belongs to" in cli("assign", "ship", "--scope", "orders/8", caller=other, code=4)

    assert "no job is named" in cli("cancel", "shi", code=1)
    assert "not_found" in cli("cancel", Run(tenant).id, code=1)
    assert "forbidden" in cli("cancel", job, caller=tenant.auditor, code=4)
    assert [run["state"] for run in tenant.admin.items("/v1/runs")] == ["active"] * 2
