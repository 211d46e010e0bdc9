"""`wait_for_approval` of `assigned_task`, one delivery at a time. `test_celery.py` has a real worker."""

from contextlib import suppress

import pytest
import ringfence
from celery import Celery, Task, signals
from celery.exceptions import Ignore
from ringfence._transport.session import Session
from ringfence.celery import assigned_task

from harness import wait_until

from .approvals import Approver, deploy, gated_name


class Queue:
    """Delivers the message of one job, and records the delays of its replacements."""

    def __init__(self, client, function=deploy, prefix="gated", wait_for_approval=True):
        self.client, self.name, self.sent = client, gated_name(prefix), []
        self.assignment = client.assign_job(self.name, self.name)

        class Recording(Task):
            def apply_async(task, *_, **options):
                self.sent.append(options)

        app = Celery(broker="memory://", set_as_current=False)
        app.conf.broker_transport_options = {"visibility_timeout": 5}
        self.task = assigned_task(app, client, base=Recording, wait_for_approval=wait_for_approval)(function)

    def deliver(self):
        headers = self.sent[-1]["headers"] if self.sent else None
        self.task.push_request(id=self.name, args=[self.assignment], called_directly=False, headers=headers)
        return self.task.run(self.assignment)

    def postpone(self):
        with pytest.raises(Ignore):
            self.deliver()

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


@pytest.mark.matrix
def test_older_cluster_fails_the_task_instead_of_stranding_its_job(make_cluster):
    cluster = make_cluster(1, config={"cluster.max_feature_level": 13})
    with (
        Approver(cluster).client,
        ringfence.Client(cluster.urls, cluster.role("orchestrator").token) as client,
    ):
        queue = Queue(client)
        with pytest.raises(ringfence.ApprovalPending):
            queue.deliver()
        assert (queue.job["state"], queue.sent) == ("reserved", [])
