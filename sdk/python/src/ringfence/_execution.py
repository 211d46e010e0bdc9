"""One call of a run-once function.

The cluster lets only one executor start an operation. The store has up to three records for it, each durable
before the next step: the key before the claim, `started` before the function, and `ending` before the report.
"""

import json
import os
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, replace
from typing import Any

from ._api import wait_for_approval
from ._attempt import CURRENT, Attempt
from ._hold import AsyncLostEvent
from ._lease import RETRY_S, LeaseState
from ._run import RunState, run_of
from ._session import Call, Session, encode, log, new_key
from ._store import IntentStore
from ._time import Duration, now
from ._types import Approval, Json, Operation, Scope, entries
from ._view import LeaseView
from .errors import Busy, Conflict, Error, Failed, Gone, InvalidRequest, OutcomeUnknown

# A run that the SDK creates must outlast any function. Its lease still expires if the process dies.
RUN_LIFETIME_MS = 86_400_000
NOT_STORED = "result not stored"


@dataclass(frozen=True)
class Owner:
    """The client's session, and the run and lease to use if they exist already."""

    session: Session
    run: RunState | None = None
    lease: LeaseState | None = None


@dataclass(frozen=True)
class Options:
    store: IntentStore
    lease_fields: Json
    wait_s: float
    approval_wait: Duration | None
    on_approval: Callable[[Approval], object] | None
    idempotent: bool


class Execution:
    _operation: Operation

    def __init__(
        self, owner: Owner, options: Options, slot: str, claim: Json, function: Callable[[], Any]
    ) -> None:
        self._owner, self._options, self._store = owner, options, options.store
        self._slot, self._claim, self._function = slot, claim, function
        self._session = self._session_of(owner.run) if owner.run else owner.session
        self._io = self._session.io

    def _session_of(self, run: RunState) -> Session:
        return replace(run.session, blocking=self._owner.session.blocking)

    @property
    def _path(self) -> str:
        return f"/v1/operations/{self._operation['id']}"

    async def result(self) -> Any:
        await self._send_claim()
        # An operation that was found by its business key is executed by its own requester.
        is_own = self._operation.get("outcome") != "reused"
        deadline = now() + self._options.wait_s
        while True:
            state = self._operation["state"]
            ending = await self._stored_ending() if is_own else None
            if state in ("succeeded", "failed"):
                return self._unwrap(ending if ending and ending["state"] == state else dict(self._operation))
            if state == "canceled":
                await self._await_approval()
                raise self._error(Conflict, "was canceled; use a new slot", "canceled")
            if state == "awaiting_approval":
                await self._await_approval()
                deadline = now() + self._options.wait_s
            elif ending and state != "queued":
                await self._report(self._session, ending)
                return self._unwrap(ending)
            elif state == "unknown" and not (is_own and self._options.idempotent):
                raise self._unknown()
            elif is_own and state != "running":
                async with self._leased(max(deadline - now(), 0)) as lease:
                    if ending := await self._execute(lease):
                        return self._unwrap(ending)
            elif now() >= deadline:
                raise self._error(Busy, f"is {state} elsewhere; call again later", "operation_in_progress")
            else:
                await self._io.sleep(RETRY_S)
            await self._refresh()

    async def _send_claim(self) -> None:
        key = await self._io.disk(self._store.key, self._slot)
        try:
            self._operation = await self._session.post("/v1/operations", self._claim, key)
        except Conflict as error:
            if error.code != "fingerprint_conflict":
                raise
            message = f"slot {self._slot!r} was used with other arguments; repeat them, or use a new slot"
            raise Conflict(f"{error.code}: {message}", problem=error.problem) from None

    async def _refresh(self) -> str:
        self._operation = await self._session.get(self._path)
        return str(self._operation["state"])

    async def _stored_ending(self) -> Json | None:
        ending: Json | None = await self._io.disk(self._store.read, self._slot, "ending")
        return ending

    async def _await_approval(self) -> None:
        if not (approval := self._operation.get("approval")):
            return
        current = await self._session.get(f"/v1/approvals/{approval}")
        if current["state"] == "superseded" and self._operation["state"] == "canceled":
            return
        if current["state"] == "pending":
            if self._options.on_approval:
                await self._io.call(self._options.on_approval, current)
            else:
                log.warning("waiting for an approver; see `ringfence approval show %s`", approval)
        await wait_for_approval(self._session, approval, self._options.approval_wait)

    @asynccontextmanager
    async def _leased(self, wait_s: float) -> AsyncIterator[LeaseState]:
        session, run, lease = self._owner.session, self._owner.run, self._owner.lease
        async with AsyncExitStack() as stack:
            if not run:
                run = RunState(session, {"name": self._claim["action"], "lifetime_ms": RUN_LIFETIME_MS})
                stack.push_async_callback(run.end)
                await run.start()
            if not lease:
                write_set = entries(Scope(self._claim["resource"], actions=[self._claim["action"]]))
                lease = LeaseState(
                    run, {"write_set": write_set, **self._options.lease_fields}, session.blocking
                )
                stack.push_async_callback(lease.release)
                await lease.acquire(wait_s, wait_for_own_run=True)
            yield lease

    async def _execute(self, lease: LeaseState) -> Json | None:
        """Run the function and report its ending. Return `None` if another executor was first."""
        session, pid = self._session_of(lease.run), os.getpid()
        is_retry = self._operation["state"] == "unknown"
        lease.grant()
        if not (await self._refresh() == "unknown" if is_retry else await self._start(session, lease)):
            return None
        try:
            # After a restore, or for another principal, the cluster does not know what the store does.
            is_retry |= not await self._io.disk(self._store.create, self._slot, "started", True)
            ending = await self._stored_ending() or await self._call(session, lease, is_retry)
        except BaseException as error:
            if os.getpid() == pid and not isinstance(error, GeneratorExit):
                detail = {"detail": f"the executor raised {type(error).__name__}"}
                await session.clean_up(Call("POST", f"{self._path}/unknown", detail))
            raise
        await self._report(session, ending)
        return ending

    async def _start(self, session: Session, lease: LeaseState) -> bool:
        try:
            self._operation = await session.post(f"{self._path}/start", {"lease": lease.hold.id}, new_key())
        except Error as error:
            if error.status == 409 and await self._refresh() not in ("queued", "awaiting_approval"):
                return False
            raise
        return bool(self._operation["state"] == "running")

    async def _call(self, session: Session, lease: LeaseState, is_retry: bool) -> Json:
        if is_retry and not self._options.idempotent:
            raise self._unknown()
        approval = self._operation.get("approval")
        statement = (await session.get(f"/v1/approvals/{approval}")).get("statement") if approval else None
        lease.grant()
        lost = lease.hold.lost if session.blocking else AsyncLostEvent(lease.hold)
        token = CURRENT.set(Attempt(self._operation, LeaseView(lease), lost, statement))
        try:
            ending = {"state": "succeeded", "result": _result_of(await self._io.call(self._function))}
        except Failed as error:
            # A rejected retry says nothing about the first attempt, nor a nested operation about this one.
            if is_retry or "operation" in error.problem:
                raise self._unknown() from error
            ending = {"state": "failed", "result": {"body": str(error)}}
        finally:
            CURRENT.reset(token)
        try:
            await self._io.disk(self._store.create, self._slot, "ending", ending)
        except Error as error:
            log.warning("the result of %s is recorded only in the cluster: %s", self._operation["id"], error)
        return ending

    async def _report(self, session: Session, ending: Json) -> None:
        try:
            try:
                await self._settle(session, ending)
            except InvalidRequest:
                await self._settle(session, {**ending, "result": {"reference": NOT_STORED}})
        except Error as error:
            # The outcome is known, and an exception would suggest that the function had no effect.
            message = "failed to report that %s %s; call the function again or resolve the operation: %s"
            log.warning(message, self._operation["id"], ending["state"], error)

    async def _settle(self, session: Session, ending: Json) -> None:
        creator, executor = self._owner.session, self._operation.get("executor") or {}
        if run_of(session.token) == executor.get("run"):
            try:
                await session.post(f"{self._path}/complete", ending)
                return
            except Error as error:
                if error.status != 401 and error.code != "run_ended":
                    raise
        # The executor's credential is gone, so its creator reports instead.
        try:
            await creator.post(f"{self._path}/complete", ending)
        except Error as error:
            if error.code != "forbidden":
                raise
            evidence = {"source": "the result of the run-once function"}
            await creator.post(f"{self._path}/resolve", {**ending, "evidence": evidence})

    def _unwrap(self, ending: Json) -> Any:
        result = ending.get("result") or {}
        if ending["state"] == "failed":
            raise self._error(Failed, f"failed: {result.get('body') or 'no reason was recorded'}")
        if result.get("reference") == NOT_STORED:
            cause = result.get("body") or "too large, or an inexact number"
            message = f"succeeded, but its result was not stored ({cause}); read the resource"
            raise self._error(Gone, message, "result_unavailable")
        return result.get("body")

    def _unknown(self) -> Error:
        return self._error(OutcomeUnknown, "may have taken effect; check the target, then resolve it")

    def _error(self, kind: type[Error], message: str, code: str | None = None) -> Error:
        id_ = self._operation["id"]
        error = kind(f"operation {id_} {message}", code=code, problem={"operation": id_})
        error.key = self._operation.get("key")
        return error


def _result_of(value: Any) -> Json:
    """Convert through JSON, so that the first call returns the same value as a replay."""
    try:
        return {"body": json.loads(encode(value))}
    except InvalidRequest as error:
        return {"reference": NOT_STORED, "body": str(error)}
