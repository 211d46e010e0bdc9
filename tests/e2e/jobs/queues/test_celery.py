"""`assigned_task` on a prefork worker whose token is not the orchestrator's."""

import uuid
from contextlib import nullcontext

import pytest
import ringfence
from celery import Celery, Task, chord
from celery.exceptions import Ignore, TimeLimitExceeded
from ringfence._transport.session import Session
from ringfence.celery import assigned_task

from harness import wait_until

from .approvals import gated_name
from .celery_app import connect
from .events import Events
from .restored_service import HTTP, write
from .workers import CELERY, start_module


@pytest.fixture(scope="module")
def events(tmp_path_factory):
    return Events(tmp_path_factory.mktemp("celery") / "events")


@pytest.fixture(scope="module")
def worker(cluster, redis_address, events):
    env = cluster.cli_env(cluster.role("worker", "worker").token)
    env |= {"QUEUE": "tasks", "QUEUE_ADDRESS": redis_address}
    process = start_module(CELERY, events.file.parent, "worker", env)
    yield process
    process.kill()


@pytest.fixture(scope="module")
def app(redis_address, worker):
    with connect(redis_address, "tasks") as app:
        yield app
        # A result that is collected after Redis has stopped would try to unsubscribe for a long time.
        app.backend.result_consumer.cancel_for = lambda task_id: None


@pytest.fixture
def job():
    return uuid.uuid4().hex


@pytest.fixture
def assignment(orchestrator, job):
    return orchestrator.assign_job(job, f"jobs/{job}", workers=["worker"])


def wait_for_end(orchestrator, assignment, error=ringfence.AssignmentCanceled):
    wait_until("the assignment ends", lambda: orchestrator.get_run(assignment)["state"] != "active")
    with pytest.raises(error), orchestrator.take(assignment):
        pass


def test_retry_keeps_the_assignment(app, assignment):
    assert app.send_task("retrying", [assignment, "fail"]).get(90) == 2


def test_paused_job_is_neither_retried_nor_canceled(app, orchestrator, assignment, job):
    for _ in range(2):
        with pytest.raises(ringfence.AssignmentPaused):
            app.send_task("retrying", [assignment, "pause"]).get(90)
    continued = orchestrator.assign_job(job, f"jobs/{job}", workers=["worker"])
    assert app.send_task("retrying", [continued, "pause", "finish"]).get(90) == 2


@pytest.mark.parametrize("dies", [False, pytest.param(True, marks=pytest.mark.matrix)])
def test_task_waits_for_its_approver_and_continues_its_chain(
    app, worker, orchestrator, approver, events, dies
):
    name = gated_name()
    assignment = orchestrator.assign_job(name, name, workers=["worker"])
    result = (app.signature("waiting", [assignment, dies]) | app.signature("follow", [name])).apply_async()
    wait_until("the job is checked", lambda: worker.stderr.count(f"{assignment}: it waits for an") > 1)
    approver.approve(name)

    result.get(90)
    assert [event["result"] for event in events.of("followed", name)] == ["deployed"]
    assert len(approver.requests(name)) == 1 and len(orchestrator.get_job(assignment)["attempts"]) == 2


def test_late_message_does_not_cancel_the_continuation(app, worker, orchestrator, assignment, job):
    with orchestrator.take(assignment) as lease:
        lease.pause()
    continued = orchestrator.assign_job(job, f"jobs/{job}", workers=["worker"])

    # The worker's main process revokes expired messages in their order, before it starts the next task.
    app.send_task("plain", [assignment], expires=-1)
    assert app.send_task("plain", [continued]).get(90) == 1


@pytest.mark.parametrize("script", ["wrap", "wrap finish"])
def test_wrapped_job_fails_without_its_own_finish(app, assignment, script):
    with pytest.raises(ringfence.StepError, match="wrapper"):
        app.send_task("retrying", [assignment, script]).get(90)


def test_final_failure_cancels_the_assignment(app, orchestrator, assignment):
    with pytest.raises(ringfence.Busy, match="own error"):
        app.send_task("retrying", [assignment, *["fail"] * 9]).get(90)
    wait_for_end(orchestrator, assignment)


@pytest.mark.parametrize("cause", ["expiry", pytest.param("terminate", marks=pytest.mark.matrix)])
def test_revocation_cancels_the_assignment(app, orchestrator, assignment, events, job, cause):
    result = app.send_task("plain", [assignment, "wait"], expires=-1 if cause == "expiry" else None)
    if cause == "terminate":
        wait_until("the job starts", lambda: events.of("taken", job))
        result.revoke(terminate=True)
    wait_for_end(orchestrator, assignment)


@pytest.mark.matrix
def test_hard_time_limit_cancels_the_assignment(app, orchestrator, assignment):
    with pytest.raises(TimeLimitExceeded):
        app.send_task("plain", [assignment, "wait"], time_limit=1).get(90)
    wait_for_end(orchestrator, assignment)


def test_task_that_raises_ignore_finishes_its_job(app, orchestrator, assignment):
    app.send_task("plain", [assignment, "ignore"])
    wait_for_end(orchestrator, assignment, ringfence.AssignmentFinished)


def test_canceled_and_foreign_assignments_are_not_retried(app, worker, orchestrator, assignment, job):
    orchestrator.cancel_assignment(assignment)
    foreign = orchestrator.assign_job(f"{job}-foreign", f"jobs/{job}")
    cases = [(value, ringfence.ForeignAssignment) for value in (foreign, "nonsense", "", None)]
    for value, error in [*cases, (assignment, ringfence.AssignmentCanceled)]:
        result = app.send_task("retrying", [value])
        with pytest.raises(error):
            result.get(90)
        assert f"{result.id}] retry" not in worker.stderr
    assert orchestrator.get_run(foreign)["state"] == "active"


def test_redelivered_finished_job_keeps_its_result(app, worker, assignment, events, job):
    assert app.send_task("retrying", [assignment], task_id=job).get(90) == 1
    again = app.send_task("retrying", [assignment], task_id=job)
    wait_until("the copy is dropped", lambda: f"{job}] ignored" in worker.stderr)
    assert again.get(90) == len(events.of("taken", job)) == 1


@pytest.mark.matrix
def test_finished_job_whose_result_was_lost_returns_none(app, orchestrator, assignment):
    with orchestrator.take(assignment):
        pass
    assert app.send_task("plain", [assignment]).get(90) is None


@pytest.mark.matrix
def test_job_survives_its_pool_process(app, assignment):
    assert app.send_task("plain", [assignment, "die"]).get(90) >= 2


@pytest.mark.parametrize("copy", ["sent", pytest.param("visibility timeout", marks=pytest.mark.matrix)])
def test_copy_does_not_interrupt_a_live_worker(app, worker, assignment, events, job, copy):
    result = app.send_task("retrying", [assignment, "wait"])
    wait_until("the job starts", lambda: events.of("taken", job))
    if copy == "sent":
        app.send_task("retrying", [assignment], task_id=result.id)
    wait_until("the copy is postponed", lambda: f"postponing job {assignment}" in worker.stderr)
    events.add("continue", job)
    assert result.get(90) == 1


def test_later_retry_replaces_a_hung_worker(app, orchestrator, assignment):
    with pytest.raises(ringfence.LeaseLost), orchestrator.take(assignment, attempt=1):
        assert app.send_task("plain", [assignment], retries=1).get(30) == 1


@pytest.mark.parametrize(
    ("script", "error"), [("repeat", ringfence.StepError), ("lose", ringfence.WriteLost)]
)
def test_error_that_needs_a_person_is_not_retried(app, orchestrator, assignment, script, error):
    with pytest.raises(error):
        app.send_task("retrying", [assignment, script]).get(90)
    wait_for_end(orchestrator, assignment)


@pytest.mark.matrix_except("chain")
@pytest.mark.parametrize("shape", ["chain", "link", "chord"])
def test_redelivery_without_a_result_runs_the_error_handler(app, assignment, events, job, shape):
    def send(is_copy=False):
        first, rest = app.signature("unstored", [assignment], task_id=job), app.signature("follow", [job])
        shapes = {
            "chain": lambda: first | rest,
            "link": lambda: first.set(link=rest),
            "chord": lambda: chord([first], rest, app=app),
        }
        if is_copy:
            first.link_error(app.signature("follow", ["handler", job], immutable=True))
        shapes[shape]().apply_async()

    def results():
        return [event["result"] for event in events.of("followed", job)]

    send()
    wait_until("the next task runs", results)
    app.AsyncResult(job).forget()
    send(is_copy=True)
    wait_until("the copy ends", lambda: results()[1:])
    app.send_task("follow", ["last", job]).get(90)
    assert results() == [[1] if shape == "chord" else 1, "handler", "last"]


def test_failure_of_a_fenced_out_worker_spares_its_successor(
    app, worker, orchestrator, assignment, events, job
):
    result = app.send_task("plain", [assignment, "wait fail"])
    wait_until("the job starts", lambda: events.of("taken", job))
    with orchestrator.take(assignment, ttl=60, attempt=2):
        events.add("continue", job)
        wait_until("the worker stops", lambda: f"{assignment}: lease" in worker.stderr or result.ready())
        assert not result.ready()


def describe(lease, suffix):
    return lease.job + suffix


def test_eager_call_keeps_the_base_class_and_checks_arguments(orchestrator, assignment, job):
    class Custom(Task):
        pass

    app = Celery(broker="memory://", set_as_current=False)
    task = assigned_task(app, orchestrator, base=Custom)(describe)
    assert isinstance(task, Custom)
    with pytest.raises(TypeError, match="suffix"):
        task.delay(assignment)
    assert task.apply([assignment], {"suffix": "!"}).get() == f"{job}!"
    assert task(assignment, "!") is None


@pytest.mark.parametrize("arrives", [True, False])
def test_unanswered_finish_returns_the_result_only_if_it_arrived(
    orchestrator, assignment, job, monkeypatch, arrives
):
    send = Session.send

    async def lose_finish(session, call, *args):
        if not call.path.endswith("/finish"):
            return await send(session, call, *args)
        if arrives:
            await send(session, call, *args)
        raise ringfence.OutcomeUnknown("no response")

    monkeypatch.setattr(Session, "send", lose_finish)
    task = assigned_task(Celery(broker="memory://", set_as_current=False), orchestrator)(describe)
    task.push_request(id=job, args=[assignment, "!"], called_directly=False)
    with nullcontext() if arrives else pytest.raises(Ignore):
        assert task.run(assignment, "!") == f"{job}!"
    assert orchestrator.get_job(assignment)["state"] == ("finished" if arrives else "reserved")


def test_lookups_use_the_given_client(orchestrator, assignment):
    app = Celery(broker="memory://", set_as_current=False)
    task = assigned_task(app, orchestrator, http=lambda url: HTTP)(write)
    with pytest.raises(ringfence.WriteLost):
        task(assignment)


def test_redis_must_redeliver_before_assignments_expire(orchestrator, redis_address):
    def define(**options):
        app = Celery(broker=f"redis://{redis_address}", set_as_current=False)
        assigned_task(app, orchestrator)(describe)
        app.conf.broker_transport_options = options
        app.finalize()

    define(visibility_timeout=300)
    with pytest.raises(ringfence.ConfigurationError, match="visibility_timeout"):
        define()


def test_a_coroutine_behind_a_plain_wrapper_does_not_finish_the_job(orchestrator, assignment):
    async def work(lease):
        return lease.job

    def wrapper(lease):
        return work(lease)

    task = assigned_task(Celery(broker="memory://", set_as_current=False), orchestrator)(wrapper)
    with pytest.raises(ringfence.InvalidRequest, match="returned a coroutine"):
        task(assignment)
    assert orchestrator.get_job(assignment)["state"] != "finished"
