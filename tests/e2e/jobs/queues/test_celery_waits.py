"""`wait_for_approval` of `assigned_task`, one delivery at a time. `test_celery.py` has a real worker."""

from contextlib import suppress
from unittest.mock import Mock

import pytest
import ringfence
from celery import Celery, Task, signals
from celery.exceptions import Ignore, Retry, SoftTimeLimitExceeded, TimeLimitExceeded
from kombu import Exchange
from kombu import Queue as BrokerQueue
from ringfence._transport.session import Session
from ringfence.celery import assigned_task

from harness import reserve_port, wait_until

from .approvals import deploy, gated_name


class Queue:
    """Delivers the message of one job, and records the delays of its replacements."""

    def __init__(self, client, function=deploy, prefix="gated", wait_for_approval=True, **options):
        self.client, self.name, self.sent = client, gated_name(prefix), []
        self.assignment = client.assign_job(self.name, self.name)

        class Recording(Task):
            def apply_async(task, *_, **options):
                self.sent.append(options)

        app = Celery(broker="memory://", set_as_current=False)
        app.conf.broker_transport_options = {"visibility_timeout": 5}
        self.task = assigned_task(
            app, client, base=Recording, wait_for_approval=wait_for_approval, **options
        )(function)

    def deliver(self, **request):
        headers = self.sent[-1]["headers"] if self.sent else None
        self.task.push_request(
            id=self.name, args=[self.assignment], called_directly=False, headers=headers, **request
        )
        return self.task.run(self.assignment)

    def postpone(self, **request):
        with pytest.raises(Ignore):
            self.deliver(**request)

    @property
    def job(self):
        return self.client.get_job(self.assignment)


def test_delays_stay_below_the_visibility_timeout_and_are_no_retries(orchestrator, approver):
    queue = Queue(orchestrator)
    for _ in range(4):
        queue.postpone()
    assert [(each["countdown"], each["retries"]) for each in queue.sent] == [
        (1, 0),
        (2, 0),
        (2.5, 0),
        (2.5, 0),
    ]
    assert queue.job["is_paused"] and len(queue.job["attempts"]) == 1


def test_decision_before_the_pause_is_not_missed(orchestrator, approver):
    def outrun(lease):
        try:
            return deploy(lease)
        except ringfence.ApprovalPending:
            approver.approve(lease.job)
            raise

    queue = Queue(orchestrator, outrun)
    queue.postpone()
    assert queue.deliver() == "deployed"


def test_denial_reaches_the_function_and_its_failure_cancels_the_continuation(orchestrator, approver):
    queue = Queue(orchestrator)
    queue.postpone()
    approver.deny(queue.name)
    with pytest.raises(ringfence.ApprovalDenied) as raised:
        queue.deliver()

    signals.task_failure.send(queue.task, args=[queue.assignment], exception=raised.value)
    assert queue.job["state"] == "canceled"


def test_denial_is_not_retried_unless_the_function_asks(orchestrator, approver):
    def insist(lease):
        try:
            return deploy(lease)
        except ringfence.ApprovalDenied as error:
            raise insisting.task.retry(exc=error) from error

    insisting = Queue(orchestrator, insist)
    for queue, error in [
        (Queue(orchestrator, autoretry_for=[Exception]), ringfence.ApprovalDenied),
        (insisting, Retry),
    ]:
        queue.postpone()
        approver.deny(queue.name)
        with pytest.raises(error):
            queue.deliver()


@pytest.mark.parametrize("source", ["message", "task", "worker"])
def test_check_in_an_outage_ends_before_the_time_limit(orchestrator, approver, monkeypatch, source):
    queue = Queue(orchestrator, time_limit=0.4 if source == "task" else None)
    monkeypatch.setattr("ringfence.celery._request._worker_time_limits", [None, None])
    if source == "worker":
        signals.worker_init.send(Mock(time_limit=None, soft_time_limit=0.4))

    # Without the limit, this client would outlast the test's timeout.
    with ringfence.Client(f"http://127.0.0.1:{reserve_port()}", "unused", timeout=3600) as unreachable:
        queue.task.ringfence_client = unreachable
        queue.postpone(timelimit=[3600, 0.4] if source == "message" else None)


def test_time_limit_in_a_check_does_not_cancel_the_job(orchestrator, approver, monkeypatch):
    def interrupt(*_):
        raise SoftTimeLimitExceeded

    queue = Queue(orchestrator)
    queue.postpone()
    with monkeypatch.context() as patch:
        patch.setattr(Session, "send", interrupt)
        queue.postpone()

    def exceed_hard_limit():
        signals.task_failure.send(queue.task, args=[queue.assignment], exception=TimeLimitExceeded(1))
        return queue.job["state"]

    assert exceed_hard_limit() == "expired"
    approver.approve(queue.name)
    latest = orchestrator.continue_job(queue.assignment)
    assert exceed_hard_limit() == "reserved"

    # The limit still ends a job whose function has used up the time.
    with pytest.raises(ringfence.LeaseLost), orchestrator.take(latest):
        assert exceed_hard_limit() == "canceled"


@pytest.mark.parametrize(
    ("exchange", "routing_key", "name"),
    [("jobs", "slow", "slow"), ("celery_delayed_0", "0." * 27 + "1.slow", "slow"), ("other", "slow", None)],
)
def test_delayed_message_names_its_queue(orchestrator, approver, exchange, routing_key, name):
    queue = Queue(orchestrator)
    for each in ("fast", "slow"):
        queue.task.app.amqp.queues.select_add(BrokerQueue(each, Exchange("jobs", "topic"), each))
    queue.postpone(delivery_info={"exchange": exchange, "routing_key": routing_key})
    assert queue.sent[0].get("queue") == name


def test_expired_request_is_made_again(orchestrator, approver):
    queue = Queue(orchestrator, prefix="hasty")

    def has_asked_again():
        # On a busy machine, the request can expire before the function has looked at it.
        with suppress(Ignore, ringfence.Stale):
            queue.deliver()
        return len(approver.requests(queue.name)) > 1

    wait_until("the job asks again", has_asked_again)
    orchestrator.cancel_assignment(queue.assignment, only_this_id=False)


def test_redelivery_finds_the_job_that_a_dead_worker_has_continued(orchestrator, approver):
    queue = Queue(orchestrator)
    queue.postpone()
    approver.approve(queue.name)
    orchestrator.continue_job(queue.assignment)
    assert queue.deliver() == "deployed"


def test_ready_job_waits_in_the_queue_for_its_write_set(orchestrator, approver):
    queue = Queue(orchestrator)
    queue.postpone()
    approver.approve(queue.name)
    blocker = orchestrator.assign_job(gated_name(), queue.name)
    queue.postpone()
    orchestrator.cancel_assignment(blocker)
    assert queue.deliver() == "deployed"


def test_copy_waits_if_the_job_pauses_just_before_its_take(orchestrator, approver, monkeypatch):
    queue, send = Queue(orchestrator), Session.send

    async def pause_first(session, call, *args):
        if call.path.endswith("/take"):
            monkeypatch.undo()
            queue.postpone()
        return await send(session, call, *args)

    monkeypatch.setattr(Session, "send", pause_first)
    queue.postpone()
    assert len(queue.sent) == 2


def test_function_can_pause_for_approvals_itself(orchestrator, approver):
    def pause(lease):
        try:
            return deploy(lease)
        except ringfence.ApprovalPending as error:
            return lease.pause(approvals=error.approvals)

    queue = Queue(orchestrator, pause)
    queue.postpone()
    approver.approve(queue.name)
    assert queue.deliver() == "deployed"


def test_nothing_waits_without_the_option_or_without_a_request(orchestrator, approver):
    def blocked(lease):
        raise ringfence.ApprovalPending("another operation is at work")

    def pause(lease):
        lease.pause()

    for queue, error, state in [
        (Queue(orchestrator, wait_for_approval=False), ringfence.ApprovalPending, "reserved"),
        (Queue(orchestrator, blocked), ringfence.ApprovalPending, "reserved"),
        (Queue(orchestrator, pause), ringfence.AssignmentPaused, "expired"),
    ]:
        with pytest.raises(error):
            queue.deliver()
        assert (queue.job["state"], queue.sent) == (state, [])
