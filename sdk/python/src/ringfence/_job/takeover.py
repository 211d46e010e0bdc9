"""Taking a job over in a worker."""

import os
import socket
from collections.abc import Awaitable, Callable, Sequence
from contextvars import ContextVar
from typing import Any, Literal

from .._common.log import log
from .._common.time import now
from .._common.types import Json, present, strings
from .._keys.route import RoutingNames
from .._lease import process_exit
from .._lease.lease import LeaseState
from .._lease.renewals import loss_reason
from .._lease.run import RunState
from .._lease.step_context import current_step
from .._transport.directory import read_gateway_url
from .._transport.session import Call, Reply, Session, new_key
from ..errors import AssignmentError, AssignmentPaused, Error, InvalidRequest, StepError
from .cancel import FailedTakes
from .ids import path_of
from .job import HeldJob
from .lookup import Lookups
from .moves import Moves
from .reservation import reserve

MIN_PAUSE_S = 0.1
MAX_PAUSE_S = 1.0
MAX_AWAITED_APPROVALS = 100
# These would give a child process the worker's own tokens, or the run or the keys of another job.
_NOT_INHERITED = ("RINGFENCE_DIR", "RINGFENCE_JOIN", "RINGFENCE_JOB", "RINGFENCE_HISTORY_FILE")
_NOT_TAKEN = "the job has not been taken; use `with client.take(...)`"
_TAKEN: ContextVar["Takeover | None"] = ContextVar("ringfence_takeover", default=None)


def current_takeover() -> "Takeover | None":
    """Return the takeover of the running step, or else the one that this thread or task has made."""
    return step.job.lease if (step := current_step()) else _TAKEN.get()


def _worker_name() -> str:
    return os.environ.get("RINGFENCE_WORKER_NAME", "").strip() or f"{socket.gethostname()}:{os.getpid()}"


class Takeover(LeaseState):
    """A lease that comes with its own run. Ending that run returns the write set to the job."""

    _LOSS_ADVICE = "stop this attempt, because the job may have been canceled or taken by another worker"
    _LIFETIME_ADVICE = (
        "the job's lifetime has ended, so assign it with a longer `lifetime`, or call `extend_run` in time"
    )

    def __init__(
        self,
        worker: Session,
        job: str | Json,
        request: Json,
        queue_attempt: int | None,
        http: Any,
        routing: RoutingNames,
        moves: Moves,
        failed_takes: FailedTakes,
    ) -> None:
        """`job` is the ID of an assigned job, or the request that assigns it."""
        super().__init__(RunState(worker, {}), request, worker.blocking)
        self._job_id = job if isinstance(job, str) else ""
        self._assignment = None if isinstance(job, str) else job
        self._queue_attempt, self._failed_takes = queue_attempt, failed_takes
        self._lookups, self._moves = Lookups(self, http, routing), moves
        self._name = ""
        self._outer: Takeover | None = None
        self._has_tried_to_pause = False
        self.outcome: Literal["finished", "paused"] | None = None
        self.waits_for: list[str] = []
        """The approvals that the job has paused for."""
        self.ending_error: Error | None = None
        """The reason that the job could not finish or pause."""

    @property
    def job(self) -> str:
        if not self._name:
            raise InvalidRequest(_NOT_TAKEN)
        return self._name

    @property
    def _path(self) -> str:
        return path_of(self._job_id)

    @property
    def held_job(self) -> HeldJob:
        if not self.run.job:
            raise InvalidRequest(_NOT_TAKEN)
        return self.run.job

    async def acquire(self, wait_s: float, wait_for_own_run: bool = False) -> None:
        if self.run.id:
            raise InvalidRequest(f"job {self.job!r} was already taken; call client.take() to take it again")
        deadline = now() + wait_s
        try:
            taken = await self._assign(self._assignment, wait_s) if self._assignment else None
            run, sent = taken or await self._take_when_free(deadline)
        except BaseException as error:
            if self._job_id:
                await self._failed_takes.note_error(self.run.creator, self._job_id, error)
            raise

        self._failed_takes.add(self._job_id)
        self.run.adopt(run)
        self._name = run["name"]
        try:
            self.run.job = job = self._job_of(run["labels"])
            process_exit.track(
                self.hold,
                process_exit.Release(self._session, self.run.ending("exited"), self.release_at_exit),
            )
            self._keep(await self._wait(0).for_grant(Reply(run["leases"][0], sent)))
            if job.attempt > 1:
                await job.take_over(self._session)
        except BaseException as error:
            if not isinstance(error, GeneratorExit):
                await self._end_run("failed")
            self.raise_if_lost(error)
            raise
        self._outer = _TAKEN.get()
        _TAKEN.set(self)

    def _terms(self) -> Json:
        return self._request | present(
            strict=True, queue_attempt=self._queue_attempt, worker_name=_worker_name()
        )

    async def _assign(self, assignment: Json, wait_s: float) -> Reply | None:
        """Assign the job, and return the worker's run if the same request could take it."""
        worker, path = self.run.creator, "/v1/assignments"
        try:
            job, sent = await worker.send(Call("POST", path, assignment | {"take": self._terms()}, new_key()))
        except Error as error:
            if not wait_s or error.code not in ("write_set_conflict", "approval_pending"):
                raise
        else:
            self._job_id = job["id"]
            return Reply(job["run"], sent)

        # Each of the two requests has its own way to wait.
        self._job_id = await reserve(worker, path, assignment, wait_s, assignment["job"])
        return None

    async def _take_when_free(self, deadline: float) -> Reply:
        worker, request, pause_s = self.run.creator, self._terms(), MIN_PAUSE_S
        while True:
            try:
                return await worker.send(Call("POST", f"{self._path}/take", request, new_key()))
            except Error as error:
                if error.code != "write_set_conflict" or now() >= deadline:
                    raise
            await worker.io.sleep(min(pause_s, deadline - now()))
            pause_s = min(pause_s * 2, MAX_PAUSE_S)

    def _job_of(self, labels: dict[str, str]) -> HeldJob:
        # A history would begin empty, so the job would repeat the writes of earlier workers.
        if "strict_attempt" not in labels:
            raise AssignmentError(
                f"job {self.job!r} was assigned without `strict`, so it has no history; finish it with a "
                "worker that has not been upgraded, or check its writes and use `assign_job` with a new name",
                code="invalid_transition",
            )
        return HeldJob(self, self._path, labels, self._lookups, self._moves)

    async def release(self, check: bool = False) -> None:
        """With `check`, finish the job or raise. Otherwise, leave it to the next worker."""
        # The job's code has caught the error of `pause`, and a normal exit would pass for a finished job.
        if check and self._has_tried_to_pause and self.ending_error:
            raise self.ending_error
        await self._end(self._finish if check else None)

    async def pause(self, approvals: Sequence[str] | None = None) -> None:
        if approvals is not None and not approvals:
            raise InvalidRequest(
                f"job {self.job!r} would never become ready, because `approvals` is empty; let the attempt "
                "fail so that it is retried, or call `pause()` without the argument"
            )
        if step := current_step():
            message = f"the step {step.name!r} is still running; call `pause()` after it has returned"
            raise StepError(message, code="invalid_transition")
        if self.outcome != "paused":
            self.grant()
            self._has_tried_to_pause = True
            await self._end(lambda: self._pause(strings(approvals) or []))

    def raise_if_paused(self) -> None:
        """Keep a queue from taking the return of a paused job for its completion."""
        if self.outcome == "paused":
            raise AssignmentPaused(f"job {self.job!r} is paused; assign it again to continue it")

    async def _finish(self) -> None:
        job = self.held_job
        await job.prepare_finish(self._session)
        body = present(withdraw=job.should_withdraw or None) | job.undone_work
        if (await self._session.post(f"{self._path}/finish", body or None)).get("has_ended_run"):
            self.run.note_ended()
        self.outcome = "finished"

    async def _pause(self, approvals: list[str]) -> None:
        named = approvals[:MAX_AWAITED_APPROVALS]
        await self.held_job.prepare_end(self._session)
        await self._session.post(f"{self._path}/pause", {"approvals": named} if named else None)
        self.outcome, self.waits_for = "paused", named

    async def _end(self, conclude: Callable[[], Awaitable[None]] | None) -> None:
        if self._owner_pid != os.getpid():
            return
        self._owner_pid = None
        if _TAKEN.get() is self:
            _TAKEN.set(self._outer)

        try:
            if conclude:
                self.grant()
                await conclude()
                self._failed_takes.discard(self._job_id)
        except Error as error:
            self.ending_error = error
            self.raise_if_lost(error)
            raise
        finally:
            log.debug("job %r: the attempt has %s", self.job, self.outcome or "failed")
            await self._end_run(self.outcome or "failed")

    async def env(self, blocking: bool) -> dict[str, str]:
        job, nodes = self.held_job, self._session.nodes
        self.grant()
        await job.adopt(job.session(blocking))

        inherited = {name: value for name, value in os.environ.items() if name not in _NOT_INHERITED}
        if nodes.directory and (gateway := read_gateway_url(nodes.directory)):
            inherited.setdefault("RINGFENCE_GATEWAY_URL", gateway)
        own = {"RINGFENCE_URL": ",".join(nodes.urls), "RINGFENCE_TOKEN": str(self._session.token)}
        return inherited | nodes.variables | own

    def raise_if_lost(self, error: BaseException) -> None:
        if isinstance(error, Error) and (reason := loss_reason(error)):
            self.hold.end(reason)
            raise self.lost(reason) from error

    async def _end_run(self, reason: str) -> None:
        self.hold.end("released")
        await self.run.end(reason)
        process_exit.untrack(self.hold)
