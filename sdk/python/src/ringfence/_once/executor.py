"""One attempt at a run-once function, from the start of its operation to the report of what happened."""

import os
from contextlib import suppress
from dataclasses import replace
from enum import Enum, auto
from typing import Any, cast

from .._common.log import log
from .._common.time import now
from .._common.types import Json, Operation
from .._lease.evidence import Evidence, count_write
from .._lease.hold import AsyncLostEvent
from .._lease.lease import RETRY_S, LeaseState
from .._lease.run import run_of
from .._lease.step_context import current_step
from .._lease.view import LeaseView
from .._request.attempt import CURRENT, Attempt
from .._request.evidence import evidence_in
from .._request.nesting import enclosing
from .._transport.freeze import is_freeze, is_voided_by_freeze, wait_until_lifted
from .._transport.session import Call, Session, is_transient, new_key
from .._transport.uninterrupted import uninterrupted
from .._values.results import NOT_STORED, result_of
from ..errors import Error, Failed, InvalidRequest, NoEffect
from .callers import LOCAL_CALLS
from .intent import Intent, unknown
from .rejections import EXISTS, held_error, is_held, rejection_error, shows_existing_object

_WAITING = ("queued", "awaiting_approval")


class State(Enum):
    """An attempt's knowledge of the operation's effect. It decides what an exception does to the operation.

    An attempt at an unknown operation is `RESUMED` throughout. Any other begins as `STARTING`:

        STARTING   -> NO_EFFECT   The cluster confirms the start.
        NO_EFFECT  -> FIRST_CALL  The function is about to be called.
        FIRST_CALL -> NO_EFFECT   The function declares no effect, or guards have rejected all of its writes.
        FIRST_CALL -> KEY_SPENT   The same rejection, because a guard has stored a failure under the key.

    Nothing leads out of `RESUMED`, because a call that has no effect says nothing about the earlier one. Only
    a result can settle its operation.
    """

    STARTING = auto()
    """The start is unconfirmed. The operation is requeued if the start turns out to have applied."""
    NO_EFFECT = auto()
    """This attempt has had no effect. The operation is requeued."""
    KEY_SPENT = auto()
    """No write can succeed under this key. The operation is requeued, and then canceled for a successor."""
    FIRST_CALL = auto()
    """This call, and no other, may have had an effect. The operation becomes unknown."""
    RESUMED = auto()
    """An earlier attempt may have had an effect. The operation stays unknown."""


class Executor:
    """`session` has the credential of the lease's run, and `creator` that of the client."""

    value: Any = None
    """What the function returned, in the form in which a replay returns it."""
    has_returned = False

    def __init__(
        self,
        intent: Intent,
        operation: Json,
        lease: LeaseState,
        session: Session,
        creator: Session,
    ) -> None:
        self._intent, self._options = intent, intent.options
        self._operation, self._lease, self._session, self._creator = operation, lease, session, creator
        self._path = f"/v1/operations/{operation['id']}"
        self._key = new_key()
        self._state = State.RESUMED if operation["state"] == "unknown" else State.STARTING
        self._existing_object: Any = None
        """The rejection of the function's write, if that was a creation whose object exists."""

    async def execute(self) -> Json | None:
        """Run the function and report its ending. Return `None` if another executor was first."""
        pid = os.getpid()
        self._lease.grant()
        try:
            if not await self._begin():
                return None
            ending = await self._call()
        except BaseException as error:
            if os.getpid() == pid and not isinstance(error, GeneratorExit):
                detail = f"the executor raised {type(error).__name__}"
                await uninterrupted(self._session, lambda session: self._give_up(session, detail))
            raise
        if os.getpid() == pid:
            await self._finish(ending)
        if self._existing_object is not None:
            raise rejection_error(self._intent, self._existing_object, may_run_again=False)
        return ending

    async def _begin(self) -> bool:
        """Start or resume the operation. It awaits a freeze under its lease, so callers keep their order."""
        while True:
            try:
                return await (self._resume() if self._state is State.RESUMED else self._start(self._session))
            except Error as error:
                if error.status == 409 and await is_voided_by_freeze(self._session, self._operation):
                    return False
                if not is_freeze(error):
                    raise
                await wait_until_lifted(self._session, error, self._lease.grant)

    async def _start(self, session: Session) -> bool:
        try:
            self._operation = await session.post(
                f"{self._path}/start", {"lease": self._lease.hold.id}, self._key
            )
        except Error as error:
            if (
                error.code == "operation_in_progress"
                and error.problem.get("operation") == self._operation["id"]
            ):
                return False
            if error.status == 409 and await self._read_operation_state(session) not in _WAITING:
                return False
            raise
        if self._operation["state"] not in ("running", "unknown"):
            return False

        self._state = State.NO_EFFECT
        # The operation is unknown if the lease ended before a lost response was replayed.
        if self._operation["state"] == "unknown":
            raise self._lease.lost(self._lease.hold.reason or "expired")
        return True

    async def _read_operation_state(self, session: Session) -> str:
        return str((await session.get(self._path))["state"])

    async def _resume(self) -> bool:
        """Become the executor of an unknown operation, which gives access to its approval statement."""
        try:
            body = {"lease": self._lease.hold.id}
            self._operation = await self._session.post(f"{self._path}/resume", body, self._key)
        except Error as error:
            if error.status not in (403, 409) or error.code == "lease_ended" or is_freeze(error):
                raise
            if await self._read_operation_state(self._session) != "unknown":
                return False
            raise unknown(self._operation) from error
        return bool(self._operation["state"] == "unknown")

    async def _call(self) -> Json:
        session, lease = self._session, self._lease
        approval = self._operation.get("approval")
        statement = (await session.get(f"/v1/approvals/{approval}")).get("statement") if approval else None

        lease.grant()
        lost = lease.hold.lost if session.blocking else AsyncLostEvent(lease.hold)
        attempt = Attempt(cast(Operation, self._operation), LeaseView(lease), lost, statement)
        if CURRENT.get(None):
            # This call is another effect of the function that encloses it.
            count_write()
        token = CURRENT.set(attempt)
        called_at, evidence = now(), Evidence(lease.run.writes)
        try:
            if self._state is not State.RESUMED:
                self._state = State.FIRST_CALL
            with evidence, enclosing(self._operation, lease):
                value = await session.io.call(self._intent.function)
        except BaseException as error:
            # An interruption can come in the middle of another effect.
            is_rejected = isinstance(error, Exception) and self._accept_rejection(attempt, evidence, error)
            if is_rejected and is_held(attempt._rejections[-1]) and not isinstance(error, Failed):
                raise held_error(self._intent, attempt._rejections[-1]) from error
            return self._ending_of(error, called_at)
        finally:
            CURRENT.reset(token)

        if self._accept_rejection(attempt, evidence, None):
            return self._ending_after_rejection(attempt._rejections[-1], value)
        result, self.value = result_of(value, self._intent.result_hint)
        self.has_returned = True
        if result.get("reference") == NOT_STORED:
            log.warning("the result of %s cannot be replayed: %s", self._operation["id"], result["body"])
        return {"state": "succeeded", "result": result}

    def _accept_rejection(self, attempt: Attempt, evidence: Evidence, error: Exception | None) -> bool:
        """Return whether guards have rejected all writes of a function, which can then run again.

        Outside a job, a rejection is the function's own result, unless the write only lacks an approval.
        """
        if not attempt._rejections:
            return False
        job, response = self._lease.run.job, attempt._rejections[-1]
        if not (job or is_held(response)) or response.status_code in self._options.accept:
            return False

        debug = job.debug if job else log.debug
        if self._state is not State.FIRST_CALL or evidence.suggests_effect(error):
            debug("a write of %s was rejected, but it may have had another effect", self._operation["id"])
            return False

        debug("the write of %s was rejected with %d", self._operation["id"], response.status_code)
        self._state = State.KEY_SPENT if evidence_in(response) == "spent" else State.NO_EFFECT
        if step := current_step():
            step.note_run_once_rejection(response)
        return True

    def _ending_after_rejection(self, response: Any, value: Any) -> Json:
        """Return the ending of a function that must not run again, or raise."""
        if is_held(response):
            raise held_error(self._intent, response)
        if self._options.idempotent or not shows_existing_object(response):
            raise rejection_error(self._intent, response, may_run_again=True)

        self._existing_object = response
        return {
            "state": "failed",
            "result": result_of(value, self._intent.result_hint)[0] | {"status": EXISTS},
        }

    def _ending_of(self, error: BaseException, called_at: float) -> Json:
        """Return the ending that an exception of the function declares, or raise."""
        if isinstance(error, Failed | NoEffect):
            is_nested = (
                error._seen_at >= called_at if isinstance(error, NoEffect) else "operation" in error.problem
            )
            # A rejected retry says nothing about the first attempt, nor a nested operation about this one.
            if self._state is State.RESUMED or is_nested:
                raise unknown(self._operation) from error
            if isinstance(error, Failed):
                return {"state": "failed", "result": {"body": str(error)}}
            error._seen_at = now()

        if isinstance(error, self._options.no_effect) and self._state is State.FIRST_CALL:
            self._state = State.NO_EFFECT
        raise error

    async def _give_up(self, session: Session, detail: str) -> None:
        """Requeue the operation if this attempt had no effect, and otherwise report it as unknown."""
        if self._state is State.RESUMED:
            return

        if self._state in (State.STARTING, State.NO_EFFECT, State.KEY_SPENT):
            try:
                return await self._requeue(session)
            except Error as error:
                log.warning("%s had no effect, but could not be requeued: %s", self._operation["id"], error)

        # Callers can share a lease, so an operation that runs under it may be another caller's.
        if self._state is not State.STARTING:
            await session.clean_up(Call("POST", f"{self._path}/unknown", {"detail": detail}))

    async def _requeue(self, session: Session) -> None:
        if self._state is State.STARTING:
            # The start may be on its way. Sending it again with its key settles whether it applied.
            try:
                await self._start(session)
            except Error as error:
                if error.in_doubt or is_transient(error):
                    raise
            if self._state is State.STARTING:
                return

        await session.post(f"{self._path}/requeue", {"lease": self._lease.hold.id}, new_key())
        LOCAL_CALLS.requeued.append(self._operation["id"])

        # The guard has stored a failure under this key. The slot's next operation has another.
        if self._state is State.KEY_SPENT:
            with suppress(Error):
                await session.post(f"{self._path}/cancel", {"replaced": True})

    async def _finish(self, ending: Json) -> None:
        operation, deadline = self._operation, now() + self._options.wait_s
        self._options.unreported[operation["id"]] = ending

        async def record(session: Session) -> Error | None:
            creator = replace(self._creator, blocking=session.blocking)
            return await report(self._intent, operation, ending, session, creator)

        while error := await uninterrupted(self._session, record):
            if now() >= deadline or not (error.in_doubt or is_transient(error)):
                return warn_unreported(operation, ending, error)
            await self._session.io.sleep(RETRY_S)


async def report(
    intent: Intent, operation: Json, ending: Json, session: Session, creator: Session
) -> Error | None:
    """Report an ending. An error is returned, because raising it would suggest that nothing happened."""
    try:
        try:
            await _settle(operation, ending, session, creator)
        except InvalidRequest:
            await _settle(operation, {**ending, "result": {"reference": NOT_STORED}}, session, creator)
    except Error as error:
        return error
    intent.options.unreported.pop(operation["id"], None)
    return None


def warn_unreported(operation: Json, ending: Json, error: Error) -> None:
    message = "failed to report that %s %s; call the function again or resolve the operation: %s"
    log.warning(message, operation["id"], ending["state"], error)


async def _settle(operation: Json, ending: Json, session: Session, creator: Session) -> None:
    path = f"/v1/operations/{operation['id']}"
    if run_of(session.token) == (operation.get("executor") or {}).get("run"):
        try:
            await session.post(f"{path}/complete", ending)
            return
        except Error as error:
            if error.status != 401 and error.code not in ("run_ended", "forbidden"):
                raise
    # The run has ended or is no longer the executor, so its creator reports instead.
    try:
        await creator.post(f"{path}/complete", ending)
    except Error as error:
        if error.code != "forbidden":
            raise
        evidence = {"source": "the result of the run-once function"}
        await creator.post(f"{path}/resolve", {**ending, "evidence": evidence})
