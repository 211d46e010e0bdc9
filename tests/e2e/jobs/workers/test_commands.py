"""A person finds, resolves and cancels stuck jobs with `ringfence job`."""

import json

import pytest

from approvals.rules.tenant import Tenant, outcome
from harness import wait_until

from .plain_worker import OTHER_ARGUMENTS, Worker, assign, change_arguments, expire, expire_half_done, read

DONE = {"step": "pay", "outcome": "done", "evidence": "checked"}


@pytest.fixture
def team(cluster):
    """A tenant without the jobs of other tests."""
    return Tenant(cluster)


def run(team, *args, role="orchestrator", check=True):
    return team.cluster.cli("job", *args, token=getattr(team, role).token, check=check)


def listed(team, state):
    page = json.loads(run(team, "list", "--state", state, "--output=json").stdout)
    return {job["job"] for job in page["items"]}


def resolve(api, job, key=None, **fields):
    return api.send("POST", f"/v1/assignments/{job}/resolve", DONE | fields, key)


def test_paused_and_stuck_jobs_are_listed_until_they_are_canceled(cluster, team):
    Worker(team, assign(team, "waits")).release("pause")
    assign(team, "untouched", expires_in_ms=1000)
    expire_half_done(team, "abandoned")
    change_arguments(team, "deployed")

    assert listed(team, "paused") == {"waits"}
    assert listed(team, "expired") == {"untouched", "abandoned"}
    assert listed(team, "stuck") == {"abandoned", "deployed"}
    assert "keep those with `attention`" in run(team, "list", "--state=stuck").stderr
    assert f"stuck jobs of tenant `{team.name}`: 2" in cluster.cli("doctor", check=False).stdout
    assert "paused" in run(team, "list", "--state=paused").stdout
    assert "expired half done" in run(team, "show", "abandoned").stdout
    assert "paused, stuck" in run(team, "list", "--state=stalled", check=False).stderr

    for name in ("waits", "abandoned", "deployed"):
        assert "canceled" in run(team, "cancel", name).stdout
    assert listed(team, "paused") == listed(team, "stuck") == set()


def test_step_that_is_done_replays_the_given_result_and_the_journal_has_the_evidence(team):
    job, evidence = change_arguments(team, "ship"), "é" * 512
    shown = run(team, "show", "ship").stdout
    assert "(stuck: other_arguments)" in shown and '"pay" has run with other arguments' in shown

    decision = ("--done", '--result={"id":81}', "--evidence", evidence)
    assert "(stuck" not in run(team, "resolve", "ship", "pay", *decision, role="approver").stdout
    assert Worker(team, job).begin("pay", arguments=OTHER_ARGUMENTS)["result"] == '{"id":81}'

    def resolutions():
        return [it for it in team.auditor.items("/v1/audit", run=job) if it["event"] == "assignment.resolve"]

    [record] = wait_until("the journal has the resolution", resolutions)
    assert (record["principal"], record["stage"]) == ("approver:approver", "accepted")
    assert record["reason"].startswith("pay (done") and record["reason"].endswith(evidence)


def test_step_that_has_written_runs_again_under_a_new_key(team):
    job = change_arguments(team, "ship")
    run(team, "resolve", job, "1", "--again", "--evidence=refunded by hand")
    Worker(team, job).write("pay", arguments=OTHER_ARGUMENTS)

    first, second = read(team, job)["history"]
    assert first["resolution"] == "again" and first["key"] != second["key"]


def test_delayed_copy_of_a_resolution_does_not_run_the_step_a_third_time(team):
    job = change_arguments(team, "ship")
    assert resolve(team.approver, job, "key", outcome="again").is_success
    worker = Worker(team, job)
    worker.write("pay")
    worker.fail()

    assert resolve(team.approver, job, "key", outcome="again").is_success
    assert Worker(team, job).begin("pay")["result"] == "null"


@pytest.mark.matrix
def test_bad_input_changes_nothing(team):
    job = change_arguments(team, "ship")
    before = read(team, job)
    for arguments, error in (
        ("ship pay --evidence=x", "--done"),
        ("ship pay --done", "--evidence"),
        ("ship pay --done --again --evidence=x", "cannot be used with"),
        ("ship pay --again --result=1 --evidence=x", "cannot be used with"),
        ("ship pay --done --result=ch_81 --evidence=x", "expected JSON"),
        ("ship pay --done --evidence=", "evidence"),
        (f"ship pay --done --evidence={'x' * 1025}", "1,024 bytes"),
        ("ship 2 --done --evidence=x", "no step `2`"),
        ("shop pay --done --evidence=x", "no job is named"),
    ):
        result = run(team, "resolve", *arguments.split(), check=False)
        assert result.returncode != 0 and error in result.stderr, arguments

    assert resolve(team.approver, job, outcome="again", result="1").status_code == 400
    assert read(team, job) == before


def test_only_an_approver_or_the_jobs_own_tokens_resolve_and_not_during_an_attempt(cluster, tenant, team):
    job = assign(team, "ship", workers=["listed"])
    worker = Worker(team, job)
    worker.write("pay")
    assert outcome(resolve(worker.api, job)) == (403, "forbidden")
    assert "is held by the worker" in resolve(team.approver, job).text
    worker.fail()

    for api in (team.auditor, cluster.role("orchestrator", "stranger", team.name)):
        assert outcome(resolve(api, job)) == (403, "forbidden")
    assert outcome(resolve(tenant.approver, job)) == (404, "not_found")
    assert resolve(cluster.role("orchestrator", "listed", team.name), job).is_success


def test_job_stays_stuck_until_each_lost_write_is_resolved(team):
    job = assign(team, "ship")
    worker = Worker(team, job)
    worker.write("reserve")
    worker.write("pay")
    worker.record(report=[{"number": number, "sends": 1, "kind": "lost"} for number in (1, 2)])
    worker.fail()

    for step in ("reserve", "pay"):
        assert read(team, job).get("attention") == {"cause": "lost_write", "step": step}
        assert resolve(team.approver, job, step=step, outcome="again").is_success
    assert "attention" not in read(team, job)


@pytest.mark.matrix
def test_expired_job_stays_stuck_after_its_resolution_until_it_is_assigned(team):
    Worker(team, change_arguments(team, "ship")).release("pause")
    job = expire(team, "ship")
    assert resolve(team.approver, job).is_success

    assert read(team, job).get("attention") == {"cause": "expired", "step": None}
    assert "attention" not in read(team, assign(team, "ship"))
