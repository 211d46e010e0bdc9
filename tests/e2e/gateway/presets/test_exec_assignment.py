"""`ringfence exec --assignment ID` makes a command the worker of an assigned job."""

import signal

import pytest

from approvals.rules.tenant import RELEASE, Run
from harness import wait_until

from .exec_support import output, runs

WAITS = "trap 'exit 0' TERM; echo $RINGFENCE_FENCE; while :; do sleep 0.05; done"


@pytest.fixture
def job(tenant):
    body = {"job": "deploy 1.4", "strict": True, "write_set": [{"scope": RELEASE, "mode": "exclusive"}]}
    return tenant.orchestrator.call("POST", "/v1/assignments", body)["id"]


@pytest.fixture
def work(launch, job):
    return lambda script, *options: launch(None, ["sh", "-c", script], "--assignment", job, *options)


def test_only_a_success_finishes_the_job(work, tenant):
    output(work("exit 7"), 7)
    interrupted = work(WAITS, "--resume")
    wait_until("the command has started", lambda: interrupted.stdout)
    interrupted.stop(signal.SIGTERM)
    output(interrupted, 3)
    assert output(work("echo $RINGFENCE_JOB", "--resume")) == "deploy 1.4\n"
    again = work("echo again")
    assert output(again) == "" and "already finished" in again.stderr
    assert [run["state"] for run in runs(tenant)] == ["ended"] * 4
    assert Run(tenant).api.acquire(RELEASE)["previous"] == []


def test_a_foreign_or_canceled_assignment_runs_nothing(work, launch, tenant, job):
    assert output(work("echo ran", "--scope", "release/other"), 2) == ""
    assert output(launch(None, ["echo", "ran"], "--assignment", Run(tenant).id), 4) == ""
    tenant.orchestrator.call("POST", f"/v1/runs/{job}/end", {"reason": "test"})
    assert output(work("echo ran"), 3) == ""
