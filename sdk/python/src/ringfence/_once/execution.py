"""One call of a run-once function, which continues from whatever state its operation is in."""

import math
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, replace
from typing import Any

from .._common.log import log
from .._common.time import now
from .._common.types import Json, Scope, entries
from .._lease.lease import RETRY_S, LeaseState
from .._lease.run import RunState
from .._lease.step_context import current_step
from .._request.nesting import check_not_nested
from .._transport.api import wait_for_approval
from .._transport.freeze import is_freeze, is_voided_by_freeze, wait_until_lifted
from .._transport.operations import error_about
from .._transport.session import Session, new_key
from .._values.results import Unreadable, failure_of, value_of
from ..errors import Busy, Conflict, Error, Failed, Gone, Stale
from .claim import WITHOUT_EFFECT, Claim, business_key_holder, claim, continuation, follow
from .executor import Executor, report, warn_unreported
from .intent import Intent, derive_key, unknown
from .rejections import EXISTS, has_found_existing_object, rejection_error, replayed_rejection
from .upgrade import first_key, is_imported

# A run that the SDK creates must outlast any function. Its lease still expires if the process dies.
RUN_LIFETIME_MS = 86_400_000


@dataclass(frozen=True)
class Owner:
    """The client's session, and the run and lease to use if they exist already."""

    session: Session
    run: RunState | None = None
    lease: LeaseState | None = None


@dataclass(frozen=True)
class _Done:
    value: Any


class Execution:
    _claim: Claim
    _key: str
    _has_awaited_approval = False

    def __init__(self, owner: Owner, intent: Intent) -> None:
        self._owner, self._intent, self._options = owner, intent, intent.options
        self._session = self._session_of(owner.run) if owner.run else owner.session
        self._io = self._session.io
        self._deadline = now() + self._options.wait_s
        self._preempt_at = math.inf

    def _session_of(self, run: RunState) -> Session:
        return replace(run.session, blocking=self._owner.session.blocking)

    @property
    def _operation(self) -> Json:
        return self._claim.operation

    async def result(self) -> Any:
        self._key = await first_key(self._session, self._intent)
        await self._send_claim()
        while not (done := await self._advance()):
            pass
        return done.value

    async def _send_claim(self) -> None:
        own_lease = self._owner.lease.hold.id if self._owner.lease else None
        while True:
            try:
                self._claim = await claim(self._session, self._intent, self._key, own_lease)
                break
            except Error as error:
                if not is_freeze(error):
                    raise
                await wait_until_lifted(self._session, error)
            self._deadline = now() + self._options.wait_s
        self._preempt_at = math.inf

    async def _refresh(self) -> str:
        self._claim.operation = await self._session.get(f"/v1/operations/{self._operation['id']}")
        return str(self._operation["state"])

    async def _advance(self) -> _Done | None:
        """Take one step. Unless the call is done, the operation is up to date afterwards."""
        state = self._operation["state"]
        ending = self._options.unreported.get(self._operation["id"]) if self._claim.may_execute else None
        if state in WITHOUT_EFFECT and not self._claim.is_own:
            await self._raise_refusal(only_denial=True)
            await self._send_claim()
        elif state in ("succeeded", "failed"):
            return self._replay(ending)
        elif is_imported(self._operation):
            raise unknown(self._operation)
        elif state == "canceled" and (key := await self._continuation()):
            self._key = key
            await self._send_claim()
        elif ending and state not in ("awaiting_approval", "queued"):
            if state != "canceled" and (error := await self._report(ending)):
                warn_unreported(self._operation, ending, error)
            return _Done(self._unwrap(self._operation, ending))
        elif state == "canceled":
            await self._leave_canceled()
        elif state == "unknown" and not (self._claim.may_execute and self._options.idempotent):
            raise unknown(self._operation)
        elif state == "running" or not self._claim.may_execute:
            await self._wait_for_other()
        elif state == "awaiting_approval":
            await self._await_approval()
        else:
            return await self._execute()
        return None

    def _replay(self, ending: Json | None) -> _Done:
        operation = self._operation
        self._options.unreported.pop(operation["id"], None)
        return _Done(
            self._unwrap(operation, ending if ending and ending["state"] == operation["state"] else operation)
        )

    async def _report(self, ending: Json) -> Error | None:
        return await report(self._intent, self._operation, ending, self._session, self._owner.session)

    async def _continuation(self) -> str | None:
        # A restore can cancel an operation whose function this process has run.
        has_run = self._operation["id"] in self._options.unreported

        # A job cannot choose another slot. If the approval expired during this call, report that first.
        job = self._owner.run.job if self._owner.run else None
        has_expired = self._operation.get("cancel_reason") == "approval_expired"
        if job and has_expired and not (self._has_awaited_approval or has_run):
            job.debug("the approval of %s has expired, so it is requested again", self._operation["id"])
            return derive_key(self._operation["key"], self._operation["id"])

        try:
            return await continuation(self._session, self._intent, self._operation)
        except Conflict:
            # The function's result, or a denial, tells the caller more.
            if has_run:
                return None
            await self._raise_refusal()
            raise

    async def _leave_canceled(self) -> None:
        """Follow the operation that took over the business key, or raise why the slot has ended."""
        await self._raise_refusal()
        if not (holder := await business_key_holder(self._session, self._intent)):
            raise error_about(self._operation, Conflict, "was canceled; use a new slot", "canceled")
        self._claim = await follow(self._session, self._intent, holder, may_preempt=False)

    async def _raise_refusal(self, only_denial: bool = False) -> None:
        if approval := self._operation.get("approval"):
            state = (await self._session.get(f"/v1/approvals/{approval}"))["state"]
            if state == "denied" or (state == "expired" and not only_denial):
                await wait_for_approval(self._session, approval, 0)

    async def _await_approval(self) -> None:
        approval, self._has_awaited_approval = self._operation["approval"], True
        current = await self._session.get(f"/v1/approvals/{approval}")
        if current["state"] == "pending":
            if self._options.on_approval:
                await self._io.call(self._options.on_approval, current)
            else:
                log.warning("waiting for an approver; see `ringfence approval show %s`", approval)
        try:
            await wait_for_approval(self._session, approval, self._options.approval_wait)
        except Stale:
            if await is_voided_by_freeze(self._session, self._operation):
                await self._send_claim()
            elif await self._refresh() != "canceled":
                raise
        else:
            await self._refresh()
        self._deadline = now() + self._options.wait_s

    async def _wait_for_other(self) -> None:
        state = self._operation["state"]
        if state == "running":
            check_not_nested(self._session, self._operation)
        if state != "queued" or not self._claim.may_preempt:
            self._preempt_at = math.inf
        elif self._preempt_at == math.inf:
            # By then, an owner that is alive holds the lease or waits for it.
            self._preempt_at = now() + self._options.lease_fields["ttl_ms"] / 1000
        elif now() >= self._preempt_at:
            return await self._preempt()
        if now() >= self._deadline:
            raise self._busy()
        await self._io.sleep(RETRY_S)
        await self._refresh()

    def _busy(self) -> Error:
        message = f"is {self._operation['state']} elsewhere; call again later"
        return error_about(self._operation, Busy, message, "operation_in_progress")

    async def _preempt(self) -> None:
        """Free the business key of an abandoned operation, and claim it."""
        self._preempt_at = math.inf
        try:
            async with self._leased() as lease:
                path, body = f"/v1/operations/{self._operation['id']}/preempt", {"lease": lease.hold.id}
                await self._session_of(lease.run).post(path, body, new_key())
                # The owner may be waiting for this lease, and will then look for the key's new holder.
                await self._send_claim()
        except Error as error:
            # The operation has moved on, the lease is taken or not allowed, or the cluster lacks the route.
            is_blocked = error.code in ("invalid_transition", "write_set_conflict", "already_held")
            if not (is_blocked or error.status in (403, 404)):
                raise
            await self._refresh()

    async def _execute(self) -> _Done | None:
        async with self._leased() as lease:
            session = self._session_of(lease.run)
            executor = Executor(self._intent, self._operation, lease, session, self._owner.session)
            ending = await executor.execute()
        if ending:
            return _Done(executor.value if executor.has_returned else self._unwrap(self._operation, ending))
        await self._refresh()
        return None

    @asynccontextmanager
    async def _leased(self) -> AsyncIterator[LeaseState]:
        session, run, lease = self._owner.session, self._owner.run, self._owner.lease
        request = self._intent.request
        if not lease:
            check_not_nested(session, self._operation)
        async with AsyncExitStack() as stack:
            if not run:
                run = RunState(session, {"name": request["action"]}, default_lifetime_ms=RUN_LIFETIME_MS)
                stack.push_async_callback(run.end)
                await run.start()
            if not lease:
                write_set = entries(Scope(request["resource"], actions=[request["action"]]))
                fields = {
                    "write_set": write_set,
                    "purpose": self._operation["id"],
                    **self._options.lease_fields,
                }
                lease = LeaseState(run, fields, session.blocking)
                stack.push_async_callback(lease.release)
                await lease.acquire(max(self._deadline - now(), 0), wait_for_own_run=True)
            yield lease

    def _check_accepted(self) -> None:
        if EXISTS not in self._options.accept:
            response = replayed_rejection()
            if step := current_step():
                step.note_run_once_rejection(response)
            raise rejection_error(self._intent, response, may_run_again=False)

    def _unwrap(self, operation: Json, ending: Json) -> Any:
        result = ending.get("result") or {}
        if has_found_existing_object(ending):
            self._check_accepted()
        elif ending["state"] == "failed":
            raise error_about(operation, Failed, f"failed: {failure_of(result)}")
        try:
            return value_of(result, self._intent.result_hint)
        except Unreadable as error:
            message = f"succeeded, but its result {error}; read the resource"
            raise error_about(operation, Gone, message, "result_unavailable") from None
