"""A job that keeps failing stops at its `max_attempts`, and one command continues it."""

import json

import pytest
import ringfence
from celery import Celery
from ringfence.celery import assigned_task

from approvals.rules.tenant import Tenant
from harness import REPOSITORY, Process, wait_until

from .plain_worker import Worker, assign, end, read

BULLMQ_DELIVERIES = """
import assert from "node:assert/strict";
import { AssignmentPaused, Client } from "ringfence";
import { assignedProcessor } from "ringfence/bullmq";

const client = new Client();
const jobId = await client.assignJob("ship", "orders/7", { maxAttempts: 1 });
const deliver = (attemptsStarted, jobId, work) =>
  assignedProcessor(client, {}, work)({ data: { jobId }, attemptsStarted });

await assert.rejects(deliver(1, jobId, () => assert.fail("broken")), /broken/);
await assert.rejects(deliver(2, jobId, assert.fail), { name: "UnrecoverableError", message: /max_attempts/ });
await assert.rejects(client.waitUntilReady(jobId), AssignmentPaused);
assert.equal(await deliver(1, await client.continueJob(jobId), () => "shipped"), "shipped");
await client.close();
"""


@pytest.fixture
def team(cluster):
    """A tenant without the jobs of other tests."""
    return Tenant(cluster)


@pytest.fixture
def own_client(team):
    with ringfence.Client(team.cluster.urls, team.orchestrator.token) as client:
        yield client


def cli(team, *args, role="orchestrator"):
    return team.cluster.cli(*args, token=getattr(team, role).token).stdout


def test_a_person_finds_the_failures_and_continues_the_job(team, own_client):
    team.set_rules({"scope": "orders/**", "require": ["max_attempts"]})
    with pytest.raises(ringfence.InvalidRequest, match="must set `max_attempts`"):
        own_client.assign_job("ship", "orders/7")
    job = cli(team, "job", "assign", "ship", "--scope", "orders/7", "--max-attempts", "2").strip()

    first = Worker(team, job)
    first.write("pay")
    first.fail()
    end(team, Worker(team, job, worker_name="host-1").id, "out of memory")
    Worker(team, job, queue_attempt=3)
    with (
        pytest.raises(ringfence.AssignmentPaused, match="`max_attempts` of 2"),
        own_client.take(job, attempt=4),
    ):
        pass

    # The queue's handler gives up, which leaves the job and its write set to a person.
    own_client.cancel_assignment(job, only_this_id=True)
    with pytest.raises(ringfence.AssignmentPaused):
        own_client.wait_until_ready(job)
    with pytest.raises(ringfence.Conflict):
        own_client.assign_job("refund", "orders/7", max_attempts=1)

    assert "(stuck: max_attempts)" in cli(team, "job", "list", "--state", "stuck")
    why = cli(team, "why", "ship")
    assert "Attempt 2 on `host-1`: failed: out of memory." in why and f"job continue {job}" in why
    assert "was replaced by a later delivery" in why and "The job `ship` has stopped." in why
    events = json.loads(cli(team, "audit", "list", "--event", "job.stuck", "--output=json", role="auditor"))
    assert [(each["job"], each["reason"]) for each in events["items"]] == [("ship", "max_attempts")]

    Worker(team, cli(team, "job", "continue", "ship").strip()).release("finish")
    assert list(own_client.jobs(state="stuck")) == []


@pytest.mark.matrix
def test_why_lists_the_failures_of_a_job_without_a_limit(team):
    job = assign(team, "loop")
    for _ in range(3):
        Worker(team, job).fail()
    why = cli(team, "why", "loop")
    assert "keeps failing" in why and "Attempt 3" in why and "to a worker" not in why


@pytest.mark.matrix
def test_celery_does_not_cancel_a_stopped_job(team, own_client):
    job = assign(team, "ship", max_attempts=1)
    # A job that has written stays open, so the task's failure could cancel it.
    first = Worker(team, job)
    first.write("pay")
    first.fail()

    @assigned_task(Celery(set_as_current=False), own_client)
    def ship(lease):
        raise ValueError("broken")

    assert isinstance(ship.apply((job,)).result, ValueError)
    assert isinstance(ship.apply((job,)).result, ringfence.AssignmentPaused)
    assert (read(team, job)["state"], read(team, job)["is_stopped"]) == ("reserved", True)


@pytest.mark.matrix
def test_bullmq_fails_the_message_of_a_stopped_job(team, tmp_path, cleanup):
    env = {
        "HOME": str(tmp_path),
        "RINGFENCE_URL": team.cluster.urls[0],
        "RINGFENCE_TOKEN": team.orchestrator.token,
    }
    command = ["node", "--input-type=module", "--eval", BULLMQ_DELIVERIES]
    process = Process(command, tmp_path / "node", env, cwd=REPOSITORY / "sdk/typescript")
    cleanup.callback(process.kill)
    assert process.wait(60) == 0, process.stderr


@pytest.mark.matrix
def test_doctor_names_the_key_of_a_canceled_jobs_unknown_write(cluster, team):
    job = assign(team, "charge")
    key = Worker(team, job).send("pay")["key"]
    assert key not in cluster.cli("doctor", check=False).stdout

    cli(team, "job", "cancel", "charge")
    wait_until("doctor names the key", lambda: key in cluster.cli("doctor", check=False).stdout)


@pytest.mark.parametrize("has_result", [False, True])
def test_a_stopped_job_leaves_a_broken_member_unless_a_step_may_depend_on_it(team, own_client, has_result):
    pool = ringfence.SomeOf(2, "gpu/0", "gpu/1", "gpu/2")
    job = own_client.assign_job("train", pool, max_attempts=1)
    with pytest.raises(RuntimeError), own_client.take(job) as attempt:
        if has_result:
            attempt.step("plan", lambda: attempt.chosen, rerunnable=True)
        raise RuntimeError("gpu/1 is broken")

    team.set_rules({"scope": "gpu/1", "lease": "forbidden"})
    if has_result:
        with pytest.raises(ringfence.InvalidRequest, match="gpu/1"):
            own_client.continue_job(job)
    else:
        with own_client.take(own_client.continue_job(job)) as attempt:
            assert list(attempt.members) == ["gpu/0", "gpu/2"]
