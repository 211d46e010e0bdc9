"""Reserving a job's write set, and taking it over in a worker."""

import os
import re
from contextvars import ContextVar

from . import _exit
from ._keeper import loss_reason
from ._lease import MAX_WAIT_S, POLL_S, RETRY_S, LeaseState
from ._run import RunState
from ._session import Call, Reply, Session, new_key
from ._time import now
from ._types import Json
from .errors import Error, ForeignAssignment, InvalidRequest, NotFound

_TAKEN: ContextVar["Takeover | None"] = ContextVar("ringfence_takeover", default=None)


async def assign(session: Session, request: Json, wait_s: float) -> str:
    deadline = now() + wait_s
    while True:
        left_s = min(max(deadline - now(), 0), MAX_WAIT_S)
        # A resend keeps the queue position, so a short timeout detects a hung node at no cost.
        call = Call("POST", "/v1/assignments", {**request, "wait_ms": round(left_s * 1000)}, poll_s=POLL_S)
        try:
            return str((await session.send(call, left_s)).body["id"])
        except Error as error:
            if now() >= deadline or error.code not in ("write_set_conflict", "approval_pending"):
                raise
        await session.io.sleep(min(RETRY_S, deadline - now()))


async def cancel(session: Session, assignment: str) -> None:
    try:
        await session.post(f"/v1/runs/{_checked(assignment)}/end", {"reason": "canceled"}, new_key())
    except Error as error:
        # The cluster has evicted the ended run, or it ended in another way.
        if not (isinstance(error, NotFound) or error.code == "invalid_transition"):
            raise


def _checked(assignment: object) -> str:
    if not (isinstance(assignment, str) and re.fullmatch(r"run_\w{26}", assignment, re.ASCII)):
        raise ForeignAssignment("the value is not an assignment; pass the string that assign() returned")
    return assignment


def current_takeover(session: Session) -> "Takeover | None":
    """Return the takeover that this thread or task has made with the session's credential."""
    taken = _TAKEN.get()
    return taken if taken and taken.run.creator.credential.is_same(session.credential) else None


class Takeover(LeaseState):
    """A lease that comes with its own run. Ending that run returns the write set to the assignment."""

    def __init__(self, worker: Session, assignment: str, request: Json) -> None:
        super().__init__(RunState(worker, {}), request, worker.blocking)
        self._path = f"/v1/assignments/{_checked(assignment)}"
        self._outer: Takeover | None = None

    @property
    def job(self) -> str:
        if not self.run.keys.job:
            raise InvalidRequest("the assignment has not been taken; use `with client.take(...)`")
        return self.run.keys.job

    def covers(self, resource: str) -> bool:
        scopes = [entry["scope"] for entry in self.granted["write_set"]]
        subtrees = tuple(scope.removesuffix("**") for scope in scopes if scope.endswith("**"))
        return resource in scopes or f"{resource}/".startswith(subtrees)

    async def acquire(self, wait_s: float, wait_for_own_run: bool = False) -> None:
        if self.run.id:
            raise InvalidRequest(f"job {self.job!r} was already taken; call client.take() to take it again")
        run, sent = await self.run.creator.send(Call("POST", f"{self._path}/take", self._request, new_key()))
        self.run.adopt(run)
        try:
            _exit.track(
                self.hold, _exit.Release(self._session, self.run.ending("exited"), self.release_at_exit)
            )
            self._keep(await self._wait_for_grant(Reply(run["leases"][0], sent), now()))
        except BaseException as error:
            if not isinstance(error, GeneratorExit):
                await self._end_run("failed")
            self._raise_if_lost(error)
            raise
        self._outer = _TAKEN.get()
        _TAKEN.set(self)

    async def release(self, check: bool = False) -> None:
        """With `check`, finish the job or raise. Otherwise, leave it to the next worker."""
        if self._owner_pid != os.getpid():
            return
        self._owner_pid, outcome = None, "failed"
        if _TAKEN.get() is self:
            _TAKEN.set(self._outer)
        try:
            if check:
                self.grant()
                await self._session.post(f"{self._path}/finish", None)
                outcome = "finished"
        except Error as error:
            self._raise_if_lost(error)
            raise
        finally:
            await self._end_run(outcome)

    def _raise_if_lost(self, error: BaseException) -> None:
        if isinstance(error, Error) and (reason := loss_reason(error)):
            self.hold.end(reason)
            raise self.lost(reason) from error

    async def _end_run(self, reason: str) -> None:
        self.hold.end("released")
        await self.run.end(reason)
        _exit.untrack(self.hold)
