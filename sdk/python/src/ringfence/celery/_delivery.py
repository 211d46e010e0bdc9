"""Handles one delivery of a message that carries a job ID."""

import functools
import math
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, NoReturn

from celery import states
from celery.exceptions import Ignore, Reject, Retry, SoftTimeLimitExceeded

from .._client import Client
from .._common.dual import block
from .._common.io import plain_result
from .._common.log import log
from .._common.time import now
from .._common.types import Json
from .._handles import TakenLease
from .._job.approval_waits import MAX_POLL_S, MIN_POLL_S, pause_if_pending
from .._job.ids import path_of
from .._transport.session import Call, route
from ..errors import (
    AssignmentError,
    AssignmentExpired,
    AssignmentFinished,
    AssignmentPaused,
    Busy,
    Error,
    Forbidden,
    InvalidRequest,
    LeaseLost,
    NotFound,
    OutcomeUnknown,
    Unavailable,
)
from ._request import queue_of, time_limit_of

AWAITED_RESULT = "ringfence_awaited_result"
READINESS_CHECKS = "ringfence_readiness_checks"
# The time for which a worker asks an unavailable cluster whether it has finished its job.
CONFIRM_S = 300
POLL_S = 1


def is_held_error(error: BaseException) -> bool:
    return isinstance(error, Error) and error.code == "write_set_conflict"


def _is_temporary(error: Error) -> bool:
    return is_held_error(error) or isinstance(error, Busy | LeaseLost | OutcomeUnknown | Unavailable)


@dataclass
class Delivery:
    task: Any
    client: Client
    job_id: str
    ttl_s: float
    http: Any
    routing: Sequence[str] | None
    moved: Mapping[str, str]
    waits_for_approval: bool = False
    # An exception of the task's own code, which says nothing about this job's state whatever its type.
    _job_error: Exception | None = None
    _read_timeout_s: float = math.inf

    def run(self, job: Callable[[TakenLease], Any]) -> Any:
        if self._is_queued:
            # In an outage, the message must return to the queue before its time limit fails the task.
            self._read_timeout_s = time_limit_of(self.task) / 2

        has_returned = False
        try:
            if self.waits_for_approval:
                self._check_readiness()
            with self._take() as lease:
                result = self._call(job, lease)
                has_returned = True
        except Error as error:
            # If the history keeps a job from finishing, another run of it must count as a retry.
            if error is self._job_error or error.problem.get("field") == "step":
                raise
            if not (has_returned and error.in_doubt and self._is_queued and self._has_finished(lease)):
                return self._recover(error)
        if isinstance(result, Ignore):
            raise result
        if self.waits_for_approval and lease._state.waits_for:
            self._wait(lease.job, checks=0)
        lease._state.raise_if_paused()
        return result

    def follow_continuation(self) -> Json | None:
        """Switch to the latest ID of a job that has waited for an approver or has ended, and return that job.

        The message keeps its first ID, so nothing is lost if a worker dies just after continuing the job.
        """
        if not self.waits_for_approval:
            return None
        try:
            job = self._read(path_of(self.job_id))
        except (AssignmentError, NotFound):
            return None
        if not (job.get("waits_for") or job["state"] in ("finished", "canceled")):
            return None
        self.job_id = job["continued_by"] or job["id"]
        return job

    def has_worker(self) -> bool:
        """Return whether a worker holds the write set. At all other times, the job's own run does."""
        try:
            run = self._read(route("/v1/runs/{}", self.job_id))
        except (InvalidRequest, NotFound):
            return False
        return run["state"] == "active" and not run["leases"]

    def cancel(self) -> None:
        with suppress(AssignmentError, Forbidden, InvalidRequest, NotFound):
            self.client.cancel_assignment(self.job_id, only_this_id=True)

    @property
    def _is_queued(self) -> bool:
        return not (self.task.request.called_directly or self.task.request.is_eager)

    def _read(self, path: str) -> Json:
        session = self.client._root
        extra_s = min(self._read_timeout_s - session.nodes.timeout_s, 0)
        return dict(block(session.send(Call("GET", path), extra_s)).body)

    def _check_readiness(self) -> None:
        try:
            self._continue_if_ready()
        except SoftTimeLimitExceeded as error:
            self._postpone(error)

    def _continue_if_ready(self) -> None:
        job = self.follow_continuation()
        if not job or job["state"] != "expired":
            return
        if not job.get("is_ready"):
            self._wait(job["job"], (self.task.request.headers or {}).get(READINESS_CHECKS, 0) + 1)

        try:
            self.job_id = self.client.continue_job(self.job_id)
        except Error as error:
            if isinstance(error, AssignmentError) or (self._is_queued and _is_temporary(error)):
                raise
            # Any other failure of the task would cancel a job that a person can still continue.
            raise AssignmentPaused(f"job {job['job']!r} is ready, but was not continued: {error}") from error

    def _wait(self, name: str, checks: int) -> NoReturn:
        if not self._is_queued:
            raise AssignmentPaused(
                f"job {name!r} waits for an approver; call the task again after the decision"
            )
        delay_s = min(MIN_POLL_S * (checks + 1), MAX_POLL_S)
        self._postpone("it waits for an approver", delay_s, **{READINESS_CHECKS: checks})

    def _take(self) -> TakenLease:
        take = functools.partial(
            self.client.take,
            self.job_id,
            ttl=self.ttl_s,
            http=self.http,
            routing=self.routing,
            moved=self.moved,
        )
        if not self._is_queued:
            return take()

        # Redis also redelivers a job that merely outlasts the visibility timeout. The duplicate has the same
        # number, so it replaces no worker. It waits in the queue, where it occupies none.
        return take(attempt=self.task.request.retries + 1, wait=0)

    def _has_finished(self, lease: TakenLease) -> bool:
        """Find out whether a finish without a response took effect. No later delivery continues the chain."""
        deadline = now() + CONFIRM_S
        while now() < deadline:
            with suppress(Busy, OutcomeUnknown, Unavailable):
                # The request can arrive for as long as the lease is held, and nothing else releases it.
                if (found := self.client.get_lease(lease.id))["state"] != "held":
                    return bool(found["reason"] == "released")
            time.sleep(POLL_S)
        return False

    def _call(self, job: Callable[[TakenLease], Any], lease: TakenLease) -> Any:
        try:
            return self._call_or_pause(job, lease)
        except Ignore as ending:
            # The task has stored its own result or replaced itself, so the job must finish.
            return ending
        except Retry:
            raise
        except Exception as error:
            # The job has itself ended the attempt, or tried to, so the end of its lease is not a loss.
            if lease._state.outcome or lease._state.ending_error:
                raise
            # A target can reject a fenced-out worker before that worker notices its loss. The failure must
            # not cancel the job under its successor.
            if lease.lost or self.client.get_lease(lease.id)["state"] != "held":
                raise LeaseLost(f"lease {lease.id} ended before its job did") from error
            self._job_error = error
            raise

    def _call_or_pause(self, job: Callable[[TakenLease], Any], lease: TakenLease) -> Any:
        try:
            return plain_result(job(lease), "Celery cannot await a task, so define it without async")
        except Exception as error:
            if not (self.waits_for_approval and block(pause_if_pending(lease._state, error))):
                raise
        return None

    def _recover(self, error: Error) -> Any:
        if self._is_queued:
            if self._has_just_begun_to_wait(error):
                self._postpone(error, MIN_POLL_S)
            if isinstance(error, AssignmentError):
                self._keep_stored_result(error)
            if isinstance(error, AssignmentFinished):
                self._fail_continuation(error)
            if _is_temporary(error):
                self._postpone(error)
        if not isinstance(error, AssignmentFinished):
            raise error

    def _has_just_begun_to_wait(self, error: Error) -> bool:
        """Return whether the job has paused for approvals, or expired again, since it was read."""
        is_stopped = error.status is not None and type(error) in (AssignmentExpired, AssignmentPaused)
        if not (self.waits_for_approval and is_stopped):
            return False
        try:
            return bool(self.client.get_job(self.job_id).get("waits_for"))
        except Error as unread:
            return _is_temporary(unread)

    def _keep_stored_result(self, error: AssignmentError) -> None:
        try:
            state = self.task.backend.get_state(self.task.request.id)
        except NotImplementedError:  # The application has no result backend.
            return
        if state in states.READY_STATES:
            raise Ignore
        if isinstance(error, AssignmentFinished) and AWAITED_RESULT not in (self.task.request.headers or {}):
            self._postpone("its worker may be about to store the result", **{AWAITED_RESULT: True})

    def _fail_continuation(self, error: AssignmentFinished) -> None:
        """Fail a task that others follow, which runs their error handlers.

        Celery starts those tasks before it stores a result. Without one they may or may not have started, so
        a return could repeat them, and silence could lose them.
        """
        request = self.task.request
        if request.chain or request.callbacks or request.chord:
            raise AssignmentFinished(
                f"job {self.job_id} has finished, but task {request.id} has no result, so its "
                "chain, links or chord may not have continued; check them, and start those that are missing"
            ) from error

    def _postpone(self, cause: object, delay_s: float | None = None, /, **headers: int) -> NoReturn:
        """Replace the message with a later one.

        Redis gives all deliveries of a message one tag. If this one were only acknowledged, nothing would
        redeliver the job after the death of the worker that now has it.
        """
        log.info("postponing job %s: %s", self.job_id, cause)
        delay_s = delay_s or self.ttl_s
        # Redis redelivers a message that is delayed for longer than this, so a long wait would multiply it.
        timeout_s = self.task.app.conf.broker_transport_options.get("visibility_timeout")
        if self.waits_for_approval and timeout_s:
            delay_s = min(delay_s, timeout_s / 2)

        message = self.task.signature_from_request(countdown=delay_s)
        # On quorum queues, Celery sends a delayed message to the default queue unless it names another.
        if "queue" not in message.options and (queue := queue_of(self.task)):
            message.set(queue=queue.name)
        try:
            message.apply_async(headers={**(message.options["headers"] or {}), **headers})
        except Exception as error:
            raise Reject(str(error), requeue=True) from error
        raise Ignore
