"""`execute_job` and `assigned`, with workers in the test's process."""

import asyncio
import json
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from datetime import timedelta
from functools import partial

import pytest
import ringfence
from ringfence.temporal import assigned, assigner
from temporalio import activity
from temporalio.client import Client, WorkflowFailureError
from temporalio.exceptions import ApplicationError, CancelledError
from temporalio.testing import ActivityEnvironment
from temporalio.worker import Replayer, Worker

from harness import wait_until

from .approvals import deploy, gated_name
from .restored_service import HTTP, write
from .workflows import Request, RunJob

pytestmark = pytest.mark.anyio


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture
async def client(cluster):
    async with ringfence.AsyncClient(cluster.urls, cluster.role("orchestrator", "worker").token) as client:
        yield client


@pytest.fixture
def name():
    """The test's task queue, and its default job and scope."""
    return f"jobs/{uuid.uuid4().hex}"


@pytest.fixture
async def serve(cluster, temporal_address, client, name):
    """Start a worker for an activity, and return a function that starts a workflow."""
    temporal = await Client.connect(temporal_address)
    own = ringfence.AsyncClient(cluster.urls, cluster.role("orchestrator").token)

    async def start(job=name, scope=name, **fields):
        request = Request(job, [scope], **fields)
        options = {"id": uuid.uuid4().hex, "task_queue": name, "execution_timeout": timedelta(minutes=2)}
        return await temporal.start_workflow(RunJob.run, request, **options)

    async def serve(function, client=client, workers=("worker",), slots=1, **options):
        work = activity.defn(name="work")(assigned(client, ttl=60)(function))
        limits = {"max_concurrent_activities": slots, "activity_executor": ThreadPoolExecutor(slots)}
        await stack.enter_async_context(assigner(temporal, own, task_queue=name, workers=workers, **options))
        await stack.enter_async_context(
            Worker(temporal, task_queue=name, workflows=[RunJob], activities=[work], **limits)
        )
        return start

    async with own, AsyncExitStack() as stack:
        yield serve


async def failure(handle):
    with pytest.raises(WorkflowFailureError) as raised:
        await handle.result()
    return raised.value.cause


async def until(description, probe):
    await asyncio.to_thread(wait_until, description, probe)


async def succeed(lease, _):
    return lease.job


async def test_paused_job_is_neither_retried_nor_canceled(serve):
    async def pause_once(lease, _):
        if lease.attempt == 1:
            await lease.pause()
        return lease.attempt

    start = await serve(pause_once)
    assert (await failure(await start())).cause.type == "AssignmentPaused"
    assert await (await start()).result() == 2


@pytest.mark.matrix
@pytest.mark.parametrize("waits", [False, True])
async def test_stopped_job_fails_its_workflow_until_it_is_continued(serve, orchestrator, name, waits):
    async def fail_once(lease, _):
        if lease.attempt == 1:
            raise ValueError("broken")
        return lease.attempt

    start = await serve(fail_once, max_attempts=1)
    for _ in range(2):
        assert (await failure(await start(waits=waits))).cause.type == "AssignmentPaused"
    [stopped] = orchestrator.jobs(job=name)
    orchestrator.continue_job(stopped["id"])
    assert await (await start(waits=waits)).result() == 2


async def deploy_async(lease, _):
    return await deploy(lease)


async def start_waiting(start, approver):
    job = gated_name()
    handle = await start(job, job, waits=True, max_attempts=1, heartbeat_s=60)
    await asyncio.to_thread(approver.paused, job)
    return job, handle


async def checks_of(handle, count):
    """Wait until the assigner has checked the job this often, and return the length of the history."""
    while True:
        described = await handle.describe()
        if any(each.attempt >= count for each in described.raw_description.pending_activities):
            return described.history_length
        assert described.close_time is None
        await asyncio.sleep(0.2)


async def test_workflow_waits_for_its_approver_without_a_retry_or_a_longer_history(serve, approver):
    job, handle = await start_waiting(await serve(deploy_async), approver)
    assert await checks_of(handle, 2) == await checks_of(handle, 3)
    approver.approve(job)

    assert await handle.result() == "deployed"
    assert len(approver.requests(job)) == 1
    await Replayer(workflows=[RunJob]).replay_workflow(await handle.fetch_history())


async def test_denial_is_not_retried(serve, approver, orchestrator):
    job = gated_name()
    handle = await (await serve(deploy_async))(job, job, waits=True, max_attempts=3)
    await asyncio.to_thread(approver.paused, job)
    approver.deny(job)

    assert (await failure(handle)).cause.type == "ApprovalDenied"
    [ended] = orchestrator.jobs(job=job)
    assert ended["state"] == "canceled" and len(orchestrator.get_job(ended["id"])["attempts"]) == 2


@pytest.mark.matrix
async def test_canceling_a_waiting_workflow_cancels_its_job(serve, approver, orchestrator):
    job, handle = await start_waiting(await serve(lambda lease, _: deploy(lease), orchestrator, ()), approver)
    await checks_of(handle, 2)
    await handle.cancel()
    assert isinstance(await failure(handle), CancelledError)
    assert [each["state"] for each in orchestrator.jobs(job=job)] == ["canceled"]


@pytest.mark.matrix
async def test_workflow_without_the_option_does_not_wait_and_replays_with_it(serve, approver):
    job = gated_name()
    handle = await (await serve(deploy_async))(job, job, max_attempts=1, heartbeat_s=60)
    assert (await failure(handle)).cause.type == "ApprovalPending"

    history = await handle.fetch_history()
    [request] = history.events[0].workflow_execution_started_event_attributes.input.payloads
    request.data = json.dumps(json.loads(request.data) | {"waits": True}).encode()
    await Replayer(workflows=[RunJob]).replay_workflow(history)


@pytest.mark.matrix
@pytest.mark.parametrize("cause", ["no request", "full history"])
async def test_job_that_cannot_be_awaited_stays_paused(serve, approver, orchestrator, monkeypatch, cause):
    async def pause(lease, _):
        await lease.pause()

    if cause == "full history":
        monkeypatch.setattr("ringfence.temporal._workflow.MAX_HISTORY_EVENTS", 1)
    start, job = await serve(pause if cause == "no request" else deploy_async), gated_name()
    assert (await failure(await start(job, job, waits=True))).cause.type == "AssignmentPaused"
    assert [each["job"] for each in orchestrator.jobs(job=job, state="paused")] == [job]


async def test_retry_takes_over_and_a_finished_job_does_not_run_again(serve):
    attempts = []

    async def fail_once(lease, _):
        attempts.append(lease.fence)
        assert len(attempts) > 1
        return activity.info().heartbeat_timeout.seconds

    start = await serve(fail_once)
    handle = await start()
    assert await handle.result() == 10
    assert await (await start()).result() is None
    first_fence, second_fence = attempts
    assert first_fence < second_fence
    await Replayer(workflows=[RunJob]).replay_workflow(await handle.fetch_history())


async def test_final_failure_frees_the_write_set(serve, orchestrator, name):
    async def fail(lease, _):
        raise ringfence.AssignmentFinished("of another job")

    start = await serve(fail)
    assert (await failure(await start(max_attempts=2))).cause.message == "of another job"
    assert orchestrator.get_resource(name)["holders"] == []


@pytest.mark.matrix
async def test_hopeless_requests_are_not_retried(serve):
    start = await serve(succeed, workers=())
    assert (await failure(await start())).cause.type == "ForeignAssignment"
    assert (await failure(await start(scope="not//valid"))).cause.type == "InvalidRequest"


async def test_redelivery_of_an_ended_assignment(client, name):
    run, work = ActivityEnvironment().run, assigned(client)(succeed)
    await client.cancel_assignment(canceled := await client.assign_job(name, name))
    with pytest.raises(ApplicationError) as raised:
        await run(work, canceled, None)
    assert (raised.value.type, raised.value.non_retryable) == ("AssignmentCanceled", True)
    assert isinstance(raised.value.__cause__, ringfence.AssignmentCanceled)
    assignment = await client.assign_job(name, name, redo=True)
    assert [await run(work, assignment, None) for _ in range(2)] == [name, None]


async def test_hung_worker_is_replaced_and_its_steps_replay(serve):
    async def hang_once(lease, _):
        async def number():
            return lease.attempt

        first = await lease.step("number", number, rerunnable=True)
        # This worker ignores Temporal's timeout, and keeps renewing.
        while lease.attempt == 1 and not lease.lost:
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(0.05)
        return [first, lease.attempt > 1]

    start = await serve(hang_once, slots=2)
    assert await (await start(timeout_s=6, max_attempts=5)).result() == [1, True]


async def test_duplicate_waits_for_the_holder(client, name):
    environment, work = ActivityEnvironment(), assigned(client)(succeed)
    assignment = await client.assign_job(name, name)

    def deliver(timeout_s):
        environment.info = replace(environment.info, start_to_close_timeout=timedelta(seconds=timeout_s))
        return asyncio.create_task(environment.run(work, assignment, None))

    async with client.take(assignment, attempt=1):
        with pytest.raises(ringfence.Conflict):
            await deliver(0.1)
        duplicate = deliver(60)
        await client.get_job(assignment)
    assert await duplicate is None
    assert len((await client.get_job(assignment))["attempts"]) == 1


@pytest.mark.matrix
async def test_failed_job_runs_again_only_with_redo(serve, orchestrator):
    def call_steps(lease, steps):
        return [lease.attempt, *(lease.step(step, lambda: lease.attempt, rerunnable=True) for step in steps)]

    start = partial(await serve(call_steps, orchestrator), argument="ab", max_attempts=3)
    assert (await failure(await start(argument="aa"))).cause.type == "StepError"
    assert (await failure(await start())).cause.type == "AssignmentCanceled"
    assert await (await start(redo=True)).result() == [2, 1, 2]
    assert await (await start()).result() is None


def test_lost_write_and_cancellation_are_final(orchestrator, name):
    assignment, work = orchestrator.assign_job(name, name), assigned(orchestrator, http=HTTP)(write)
    for kind in ("WriteLost", "AssignmentCanceled"):
        with pytest.raises(ApplicationError) as raised:
            ActivityEnvironment().run(work, assignment)
        assert (raised.value.type, raised.value.non_retryable) == (kind, True)
        orchestrator.cancel_assignment(assignment)


@pytest.mark.matrix_except("*redo*")
@pytest.mark.parametrize("fields", [{}, {"redo": True}], ids=str)
async def test_job_that_is_canceled_while_it_waits_is_not_revived(serve, orchestrator, name, fields):
    blocker = orchestrator.assign_job(f"{name}-blocker", name)
    handle = await (await serve(succeed))(**fields)

    def waiters():
        # A redo starts with a brief wait, which only reopens the job.
        return [
            each for each in orchestrator.leases(scope=name, state="waiting") if each["expires_in_ms"] > 1
        ]

    await until("the job waits", waiters)
    [waiter] = waiters()
    orchestrator.cancel_assignment(waiter["run"])
    orchestrator.cancel_assignment(blocker)
    assert (await failure(handle)).cause.type == "AssignmentCanceled"


async def test_retry_of_a_redo_reopens_a_finished_job_but_no_canceled_one(temporal_address, client, name):
    environment = ActivityEnvironment()
    environment.info = replace(environment.info, attempt=2)
    async with client.take(await client.assign_job(name, name)):
        pass

    async with assigner(await Client.connect(temporal_address), client, task_queue=name) as worker:
        redo = partial(environment.run, worker.config()["activities"][0], name, [{"scope": name}], True, True)
        await client.cancel_assignment(await redo())
        with pytest.raises(ApplicationError, match="AssignmentCanceled"):
            await redo()


async def test_late_cancellation_spares_the_continuation(temporal_address, client, name):
    async with client.take(first := await client.assign_job(name, name)) as job:
        await job.pause()
    second = await client.assign_job(name, name)

    async with assigner(await Client.connect(temporal_address), client, task_queue=name) as worker:
        for assignment, state in [(first, "reserved"), (second, "canceled")]:
            await ActivityEnvironment().run(worker.config()["activities"][1], assignment)
            assert (await client.get_job(second))["state"] == state


async def test_recorded_request_without_strict_fails_and_creates_no_job(temporal_address, client, name):
    async with assigner(await Client.connect(temporal_address), client, task_queue=name) as worker:
        assign = partial(ActivityEnvironment().run, worker.config()["activities"][0], name, [{"scope": name}])
        with pytest.raises(ApplicationError, match="execute_job") as raised:
            await assign()
        assert raised.value.non_retryable and [each async for each in client.jobs(job=name)] == []
        assert (await client.get_job(await assign(True, False)))["state"] == "reserved"


# A Temporal worker has 100 slots by default.
@pytest.mark.matrix
@pytest.mark.parametrize("count", [2, pytest.param(110, marks=pytest.mark.long)])
async def test_waiting_jobs_do_not_hold_up_an_independent_one(serve, orchestrator, name, count):
    start, blocker = await serve(succeed), orchestrator.assign_job(name, name)
    waiting = [await start(f"{name}-{number}") for number in range(count)]
    await until("all wait", lambda: len(list(orchestrator.leases(scope=name, state="waiting"))) == count)
    assert await (await start(f"{name}-free", f"{name}-free")).result()
    orchestrator.cancel_assignment(blocker)
    assert all([await handle.result() for handle in waiting])


async def test_activity_gets_its_member_of_a_pool(serve, orchestrator, name):
    async def chosen(lease, _):
        return lease.chosen

    orchestrator.assign_job(f"{name}-blocker", f"{name}-a")
    handle = await (await serve(chosen))(pool=[f"{name}-a", f"{name}-b"])
    assert await handle.result() == f"{name}-b"


@pytest.mark.matrix
async def test_job_keeps_its_position_through_the_attempts_of_the_assigner(temporal_address, client, name):
    environment, queued = ActivityEnvironment(), []
    environment.info = replace(environment.info, start_to_close_timeout=timedelta(seconds=3))
    await client.assign_job(f"{name}-blocker", name)

    async with assigner(await Client.connect(temporal_address), client, task_queue=name) as worker:
        for _ in range(2):
            with pytest.raises(ApplicationError, match="still waits") as raised:
                await environment.run(worker.config()["activities"][0], name, [{"scope": name}], True, False)
            assert not raised.value.non_retryable and raised.value.next_retry_delay < timedelta(seconds=1)
            queued += [each async for each in client.leases(scope=name, state="waiting")]
    first, second = queued
    assert first["id"] == second["id"] and second["expires_in_ms"] > 29 * 86_400_000


@pytest.mark.matrix
async def test_history_with_the_earlier_timeout_of_the_assigner_replays(serve, monkeypatch):
    with monkeypatch.context() as earlier:
        earlier.setattr("ringfence.temporal._workflow.ATTEMPT_TIMEOUT", timedelta(hours=2))
        handle = await (await serve(succeed))()
        await handle.result()
    await Replayer(workflows=[RunJob]).replay_workflow(await handle.fetch_history())


async def test_cancellation_fences_out_the_worker(serve, orchestrator, name):
    started = asyncio.Event()

    async def hang(lease, _):
        started.set()
        await asyncio.Event().wait()

    handle = await (await serve(hang))()
    await started.wait()
    await handle.cancel()
    assert isinstance(await failure(handle), CancelledError)
    assert orchestrator.get_resource(name)["holders"] == []


@pytest.mark.matrix
@pytest.mark.parametrize("freed", ["during", "after"])
async def test_canceled_wait_leaves_no_assignment(serve, orchestrator, name, freed):
    blocker = orchestrator.assign_job(f"{name}-blocker", name)
    handle = await (await serve(succeed))()
    await until("the job waits", lambda: orchestrator.get_resource(name)["waiting"])
    await handle.cancel()
    if freed == "during":
        orchestrator.cancel_assignment(blocker)
    assert isinstance(await failure(handle), CancelledError)
    orchestrator.cancel_assignment(blocker)
    orchestrator.assign_job(f"{name}-next", name, wait=30)


@pytest.fixture
def granted(monkeypatch):
    """Keep the response to the assigner's first request from arriving. Return an event for its grant."""
    event, assign = asyncio.Event(), ringfence.AsyncClient.assign_job

    async def delay_response(*args, **options):
        assignment = await assign(*args, **options)
        if not event.is_set():
            event.set()
            await asyncio.Event().wait()
        return assignment

    monkeypatch.setattr(ringfence.AsyncClient, "assign_job", delay_response)
    return event


@pytest.mark.matrix
async def test_cancellation_frees_a_write_set_whose_grant_is_on_its_way(serve, orchestrator, name, granted):
    handle = await (await serve(succeed))()
    await granted.wait()
    await handle.cancel()
    assert isinstance(await failure(handle), CancelledError)
    assert orchestrator.get_resource(name)["holders"] == []


@pytest.mark.matrix
async def test_job_can_be_assigned_again_after_a_canceled_wait(serve, orchestrator, name):
    blocker, start = orchestrator.assign_job(f"{name}-blocker", name), await serve(succeed)
    handle = await start()
    await until("the job waits", lambda: orchestrator.get_resource(name)["waiting"])
    await handle.cancel()
    assert isinstance(await failure(handle), CancelledError)

    orchestrator.cancel_assignment(blocker)
    assert await (await start()).result() == name


@pytest.mark.matrix
async def test_shutdown_of_an_assigner_keeps_the_reservation(client, temporal_address, name, granted):
    temporal, request = await Client.connect(temporal_address), Request(name, [name])
    work = activity.defn(name="work")(assigned(client)(succeed))
    async with Worker(temporal, task_queue=name, workflows=[RunJob], activities=[work]):
        async with assigner(temporal, client, task_queue=name):
            handle = await temporal.start_workflow(RunJob.run, request, id=name, task_queue=name)
            await granted.wait()
        assert [job["state"] async for job in client.jobs(job=name)] == ["reserved"]

        async with assigner(temporal, client, task_queue=name):
            assert await handle.result() == name


@pytest.mark.matrix
@pytest.mark.parametrize("is_async", [True, False])
async def test_activity_outlasts_its_heartbeat_timeout(serve, orchestrator, is_async):
    async def awaiting(lease, _):
        await asyncio.sleep(7)

    start = await (serve(awaiting) if is_async else serve(lambda lease, _: time.sleep(7), orchestrator))
    await (await start(heartbeat_s=5)).result()


@pytest.mark.matrix
async def test_misplaced_decorator_is_rejected(client, orchestrator):
    @activity.defn
    async def defined(lease): ...

    async def method(self, lease): ...

    for each, function, advice in [
        (orchestrator, succeed, "needs a ringfence.AsyncClient"),
        (client, defined, "below @activity.defn"),
        (client, method, "first parameter"),
    ]:
        with pytest.raises(ringfence.ConfigurationError, match=advice):
            assigned(each)(function)


@pytest.mark.matrix
async def test_a_coroutine_behind_a_plain_wrapper_does_not_finish_the_job(cluster, serve):
    def wrapper(lease, argument):
        return succeed(lease, argument)

    with ringfence.Client(cluster.urls, cluster.role("worker", "worker").token) as client:
        start = await serve(wrapper, client)
        error = await failure(await start(max_attempts=1))
    assert "returned a coroutine" in str(error.cause)
