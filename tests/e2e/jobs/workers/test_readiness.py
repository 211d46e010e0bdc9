"""A job pauses for its requests, becomes ready, and continues with its stored options."""

import json
import time

import httpx
import pytest
import ringfence
from celery import Celery
from ringfence.celery import assigned_task
from ringfence.temporal import assigned
from temporalio.exceptions import ApplicationError
from temporalio.testing import ActivityEnvironment

from approvals.rules.tenant import GATED, RELEASE, Tenant
from harness import wait_until
from harness.gateway import Reply

from .marks import gateway_only
from .order import PythonOrder
from .plain_worker import Worker, assign, expire


@pytest.fixture
def team(cluster):
    """A tenant without the jobs of other tests."""
    team = Tenant(cluster)
    team.set_rules(GATED)
    return team


@pytest.fixture
def connect(team, cleanup):
    def connect(name="orchestrator", url=None, **options):
        token = team.cluster.role("orchestrator", name, team.name).token
        return cleanup.enter_context(ringfence.Client(url or team.cluster.urls, token, **options))

    return connect


def deploy_or_pause(client, assignment):
    with client.take(assignment) as lease:
        once = lease.once(RELEASE, "deploy", slot="7", approval_wait=0, on_approval=lambda _: None)
        try:
            lease.step("deploy", once(lambda: "deployed"))
        except ringfence.ApprovalPending as error:
            lease.pause(approvals=error.approvals)


def approve(team):
    [request] = team.approver.items("/v1/approvals", state="pending")
    team.approve({"approval": request["id"], "fingerprint": request["fingerprint"]})
    return request["id"]


def command(team, *args):
    return team.cluster.cli("job", *args, token=team.orchestrator.token).stdout


def test_listed_worker_continues_a_ready_job_with_its_options(team, connect):
    client, worker = connect(), connect("worker")
    first = client.assign_job("roll-out", RELEASE, workers=["worker"], allow=["release/**"])
    deploy_or_pause(worker, first)
    with pytest.raises(ringfence.ApprovalPending):
        worker.wait_until_ready(first, timeout=0)
    assert list(worker.jobs(state="ready")) == []

    request = approve(team)
    assert worker.wait_until_ready(first)["waits_for"] == [request]
    with pytest.raises(ringfence.ForeignAssignment):
        connect("stranger").continue_job(first)

    # The job stays ready until it is taken, so an orchestrator that dies here loses nothing.
    second = worker.continue_job(first)
    assert first != second == client.continue_job(first) == client.continue_job(second)
    assert [job["id"] for job in client.jobs(state="ready")] == [second]
    assert client.get_run(second)["allow"] == ["release/**"]

    deploy_or_pause(worker, second)
    for call in (client.wait_until_ready, client.continue_job):
        with pytest.raises(ringfence.AssignmentFinished):
            call(first)


@pytest.mark.matrix
def test_duplicate_messages_neither_replace_a_worker_nor_strand_its_job(team, connect):
    """The handler is the one that the reference describes under "Use any queue"."""
    client = connect()
    first = client.assign_job("roll-out", RELEASE)
    deploy_or_pause(client, first)
    approve(team)
    client.wait_until_ready(first)
    queue = [first, *(client.continue_job(job["id"]) for _ in range(3) for job in client.jobs(state="ready"))]
    attempts = []

    def deliver():
        job_id = queue.pop(0)
        try:
            with connect().take(job_id, wait=0) as lease:
                attempts.append(lease.attempt)
                once = lease.once(RELEASE, "deploy", slot="7", approval_wait=0)
                lease.step("deploy", once(lambda: "deployed"))
        except (ringfence.AssignmentFinished, ringfence.AssignmentPaused, ringfence.AssignmentCanceled):
            pass
        except ringfence.Conflict:
            queue.append(job_id)

    # This worker's own message is lost with it, so only the duplicates can finish the job.
    with pytest.raises(TimeoutError), client.take(queue.pop(), wait=0) as healthy:
        for _ in range(6):
            deliver()
        assert healthy.step("draft", lambda: "kept", rerunnable=True) == "kept"
        assert len(queue) == 2 and not attempts
        raise TimeoutError

    while queue:
        deliver()
    assert attempts == [3] and client.get_job(first)["state"] == "finished"


def test_commands_show_and_continue_a_ready_job(team):
    worker = Worker(team, assign(team, "roll-out", RELEASE))
    operation = worker.request_approval("deploy", RELEASE)
    worker.begin("refund", tool={"name": "refund", "conversation": "", "reply": "1", "arguments": "{}"})
    worker.record(end={"step": "refund"})
    worker.release("pause", approvals=[operation["approval"]])
    shown = command(team, "show", "roll-out")
    assert f"waits for {operation['approval']}" in shown and "not applied:\n2. refund" in shown

    team.approve(operation)
    [listed] = json.loads(command(team, "list", "--state=ready", "--output=json"))["items"]
    continued = command(team, "continue", "roll-out").strip()
    assert listed["id"] != continued == command(team, "continue", "roll-out").strip()
    Worker(team, continued).release("finish")


@pytest.mark.matrix
def test_wait_ends_for_a_job_that_cannot_become_ready(team, connect):
    client = connect()
    paused, canceled = (client.assign_job(name, f"orders/{name}") for name in ("paused", "canceled"))
    with client.take(paused) as lease:
        with pytest.raises(ringfence.InvalidRequest, match="never become ready"):
            lease.pause(approvals=[])
        lease.pause()
    client.cancel_assignment(canceled)

    for job, error in [
        (paused, ringfence.AssignmentPaused),
        (canceled, ringfence.AssignmentCanceled),
        (expire(team, "expired"), ringfence.AssignmentExpired),
    ]:
        with pytest.raises(error):
            client.wait_until_ready(job)


@pytest.mark.matrix
def test_wait_outlasts_an_election_that_exceeds_the_timeout(team, connect, relay, pool):
    client, timeout_s = connect(), 5
    deploy_or_pause(client, job := client.assign_job("roll-out", RELEASE))
    waiting = pool.submit(connect(url=relay.url, timeout=timeout_s).wait_until_ready, job)
    wait_until("the client polls", lambda: len(relay.requests) > 1)

    until = time.monotonic() + timeout_s + 3
    no_leader = Reply(503, {"error": "no_leader", "status": 503, "category": "unavailable", "detail": ""})
    relay.before = lambda request: no_leader if time.monotonic() < until else None
    approve(team)
    assert waiting.result(60)["is_ready"]


@pytest.mark.matrix
def test_job_is_stuck_after_three_attempts_without_a_write_until_its_next(cluster, team, connect):
    client, job = connect(), assign(team, "loop")
    for _ in range(3):
        assert "idle_attempts" not in client.get_job(job)
        Worker(team, job).fail()

    assert [each["idle_attempts"] for each in client.jobs(state="stuck")] == [3]
    assert "no_progress" in command(team, "show", "loop")
    assert f"stuck jobs of tenant `{team.name}`: 1" in cluster.cli("doctor", check=False).stdout
    Worker(team, job).write("pay")
    assert list(client.jobs(state="stuck")) == []


@pytest.mark.matrix_except("explicit-False")
@pytest.mark.parametrize("raises", [True, False])
@gateway_only
def test_task_pauses_for_the_request_of_a_gateway_write(client, tenant, shop, raises):
    order = PythonOrder(shop, client)
    tenant.set_rules({"scope": order.resource, "approval": "per_operation"})

    def ship(lease):
        write = order.write if raises else lambda *args: order.send(*args).status_code
        lease.step("ship", lambda: write(lease, "ship"))

    task = assigned_task(Celery(set_as_current=False), client, wait_for_approval=True)(ship)
    with pytest.raises(ringfence.AssignmentPaused):
        task(order.assignment)
    [request] = order.job["waits_for"]
    tenant.approve({"approval": request, **client.get_approval(request)})
    task(order.assignment)
    assert order.effects == ["ship"]


@pytest.mark.matrix_except("explicit-False")
@pytest.mark.parametrize("raises", [True, False])
@gateway_only
def test_queues_do_not_retry_the_denial_of_a_gateway_write(client, approver, tenant, shop, raises):
    order = PythonOrder(shop, client)
    tenant.set_rules({"scope": order.resource, "approval": "per_operation"})

    def ship(lease):
        write = order.write if raises else lambda *args: order.send(*args).status_code
        lease.step("ship", lambda: write(lease, "ship"))

    def run_activity():
        ActivityEnvironment().run(assigned(client)(ship), order.assignment)

    kind = httpx.HTTPStatusError if raises else ringfence.WriteRejected
    with pytest.raises(kind):
        run_activity()
    [request] = (each for each in approver.approvals() if each["resource"] == order.resource)
    approver.deny(request["id"], "not today")

    with pytest.raises(ApplicationError) as raised:
        run_activity()
    assert (raised.value.type, raised.value.non_retryable) == (kind.__name__, True)

    task = assigned_task(Celery(set_as_current=False), client, autoretry_for=[Exception])(ship)
    assert task.apply([order.assignment]).failed()
    assert len(order.job["attempts"]) == 3
