"""Handles one delivery of a message that carries an assignment."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, NoReturn

from celery import states
from celery.exceptions import Ignore, Reject, Retry

from .._client import Client
from .._handles import TakenLease
from .._log import log
from ..errors import (
    AssignmentError,
    AssignmentFinished,
    Busy,
    Error,
    Forbidden,
    InvalidRequest,
    LeaseLost,
    NotFound,
    OutcomeUnknown,
    Unavailable,
)

AWAITED_RESULT = "ringfence_awaited_result"


@dataclass
class Delivery:
    task: Any
    client: Client
    assignment: str
    ttl_s: float
    # An exception of the job's own code, which says nothing about this assignment whatever its type.
    _job_error: Exception | None = None

    def run(self, job: Callable[[TakenLease], Any]) -> Any:
        try:
            # Redis also redelivers a job that merely outlasts the visibility timeout. If each copy fenced
            # out the previous one, that job would never finish.
            if self._is_queued and self.has_worker():
                self._postpone("another worker holds it")
            with self.client.take(self.assignment, ttl=self.ttl_s) as lease:
                result = self._call(job, lease)
        except Error as error:
            if error is self._job_error:
                raise
            return self._recover(error)
        if isinstance(result, Ignore):
            raise result
        return result

    def has_worker(self) -> bool:
        """Return whether a worker holds the write set. At all other times, the assignment's own run does."""
        try:
            run = self.client.get_run(self.assignment)
        except (InvalidRequest, NotFound):
            return False
        return run["state"] == "active" and not run["leases"]

    def cancel(self) -> None:
        with suppress(AssignmentError, Forbidden, InvalidRequest, NotFound):
            self.client.cancel_assignment(self.assignment)

    @property
    def _is_queued(self) -> bool:
        return not (self.task.request.called_directly or self.task.request.is_eager)

    def _call(self, job: Callable[[TakenLease], Any], lease: TakenLease) -> Any:
        try:
            return job(lease)
        except Ignore as ending:
            # The task has stored its own result or replaced itself, so the job must finish.
            return ending
        except Retry:
            raise
        except Exception as error:
            # A target can reject a fenced-out worker before that worker notices its loss. The failure must
            # not cancel the assignment under its successor.
            if lease.lost or self.client.get_lease(lease.id)["state"] != "held":
                raise LeaseLost(f"lease {lease.id} ended before its job did") from error
            self._job_error = error
            raise

    def _recover(self, error: Error) -> Any:
        if self._is_queued:
            if isinstance(error, AssignmentError):
                self._keep_stored_result(error)
            elif isinstance(error, Busy | LeaseLost | OutcomeUnknown | Unavailable):
                self._postpone(error)
        if not isinstance(error, AssignmentFinished):
            raise error

    def _keep_stored_result(self, error: AssignmentError) -> None:
        try:
            state = self.task.backend.get_state(self.task.request.id)
        except NotImplementedError:  # The application has no result backend.
            return
        if state in states.READY_STATES:
            raise Ignore
        if isinstance(error, AssignmentFinished) and AWAITED_RESULT not in (self.task.request.headers or {}):
            self._postpone("its worker may be about to store the result", **{AWAITED_RESULT: True})

    def _postpone(self, cause: object, **headers: bool) -> NoReturn:
        """Replace the message with a later one.

        Redis gives all deliveries of a message one tag. If this one were only acknowledged, nothing would
        redeliver the job after the death of the worker that now has it.
        """
        log.info("postponing assignment %s: %s", self.assignment, cause)
        message = self.task.signature_from_request(countdown=self.ttl_s)
        try:
            message.apply_async(headers={**(message.options["headers"] or {}), **headers})
        except Exception as error:
            raise Reject(str(error), requeue=True) from error
        raise Ignore
