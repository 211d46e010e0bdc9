"""Acquiring and releasing a lease."""

import os
from dataclasses import replace

from .._common.time import MAX_WAIT_S
from .._common.types import Json
from .._transport.session import Call, Reply, Session, key_header, new_key
from ..errors import Error, InvalidRequest, LeaseLost
from . import process_exit
from .evidence import count_write
from .hold import Hold
from .invocation_context import refuse_in_invocation
from .limits import Limits
from .polls import warn_if_abandoned, warn_of_missed_turn
from .renewals import loss_reason
from .run import RunState
from .step_context import current_step, refuse_unnamed, unnamed
from .wait import Wait

RETRY_S = 0.25


class LeaseState:
    _LOSS_ADVICE = "stop writing and acquire a new lease"
    _LIFETIME_ADVICE = (
        "its run's lifetime has ended, so give the next run a longer `lifetime`, or call `run.extend` in time"
    )

    def __init__(self, run: RunState, request: Json, blocking: bool) -> None:
        self.run = run
        self.blocking = blocking
        self.hold = Hold(reports_progress="stall_ms" in request, has_grant=request.get("grant", True))
        self.release_at_exit = True
        self._request = request
        self._granted: Json | None = None
        self._owner_pid: int | None = None

    @property
    def granted(self) -> Json:
        if not self._granted:
            raise InvalidRequest(
                "the lease has not been acquired; use `with run.lease(...)` or call acquire()"
            )
        return self._granted

    @property
    def _session(self) -> Session:
        session = self.run.session
        return session if session.blocking == self.blocking else replace(session, blocking=self.blocking)

    def lost(self, reason: str) -> LeaseLost:
        limits = self.hold.limits
        is_lifetime = reason == "credential_expired" or (
            reason == "expired" and limits and limits.ends_with_run
        )
        advice = f"stop writing; {self._LIFETIME_ADVICE}" if is_lifetime else self._LOSS_ADVICE
        return LeaseLost(
            f"lease {self.hold.id or 'request'} has ended ({reason}); {advice}",
            problem={"lease": self.hold.id, "reason": reason},
        )

    def grant(self) -> str:
        """Raise unless the lease is held. Return its grant, which is empty if none was requested."""
        if self.granted and (reason := self.hold.reason):
            raise self.lost(reason)
        return self.hold.grant

    def required_grant(self) -> str:
        if grant := self.grant():
            return grant
        raise InvalidRequest(
            f"{self.hold.id} has no grant; acquire it without grant=False to write to a guard"
        )

    def covers(self, resource: str) -> bool:
        scopes = [entry["scope"] for entry in self.granted["write_set"]]
        subtrees = tuple(scope.removesuffix("**") for scope in scopes if scope.endswith("**"))
        return resource in scopes or f"{resource}/".startswith(subtrees)

    def note_manual_write(self) -> None:
        """Note a write that no adapter follows, and whose outcome the SDK therefore never learns."""
        refuse_in_invocation("`headers()`", "send the write with `auth=GuardAuth(lease)`")
        if self.run.job or current_step():
            refuse_unnamed(self.run, unnamed("its history would miss a write that uses `headers()`"))
        count_write(self.run.writes)
        self.run.keys.overtake()

    def headers(self, key: str | None) -> dict[str, str]:
        return {"Ringfence-Grant": self.required_grant(), **({} if key is None else key_header(key))}

    async def acquire(self, wait_s: float, wait_for_own_run: bool = False) -> None:
        if self._granted:
            raise InvalidRequest(f"{self.hold.id} was already acquired; call run.lease() for another lease")
        wait = self._wait(wait_s)
        try:
            await self._ask_repeatedly(wait, wait_for_own_run)
        except Error:
            await wait.end()
            raise
        finally:
            self.run.lifetime.end_wait(wait)

    def _wait(self, wait_s: float) -> Wait:
        return Wait(self.run, self._session, self.hold, self.lost, wait_s)

    async def _ask_repeatedly(self, wait: Wait, wait_for_own_run: bool) -> None:
        while True:
            left_s = wait.left_s
            try:
                return await self._acquire_or_cancel(wait)
            except Error as error:
                # The request has ended for certain, so a new key cannot yield a second lease. The last
                # request does not wait, and so reports the current holders.
                expired = isinstance(error, LeaseLost) and error.reason == "expired"
                own = wait_for_own_run and error.code == "already_held"
                if not (
                    left_s and (expired or own or error.code in ("write_set_conflict", "approval_pending"))
                ):
                    raise
                if wait.left_s and expired:
                    warn_of_missed_turn(f"a lease request of {self.run.id}")
                elif wait.left_s:
                    warn_if_abandoned(error, f"a lease request of {self.run.id}")
            await wait.pause(RETRY_S)

    async def _acquire_or_cancel(self, wait: Wait) -> None:
        wait.check_wanted()
        session, key, reply = self._session, new_key(), None
        body, headers = self._request, {}
        # The caller asks again for the part of a wait that exceeds the cluster's limit.
        if wait_ms := round(min(wait.left_s, MAX_WAIT_S) * 1000):
            body, headers = {**body, "wait_ms": wait_ms}, {"Prefer": "respond-async, batch-poll"}

        # This call leaves the queue or releases the lease, whichever applies when it arrives.
        cancel = Call("POST", "/v1/leases/cancel", {"key": key})
        try:
            process_exit.track(
                self.hold, process_exit.Release(session, cancel, self.release_at_exit, is_waiting=True)
            )
            reply = await session.send(Call("POST", "/v1/leases", body, key, headers))
            # A lease that can outlive its process must not depend on a later renewal.
            self._keep(await wait.for_grant(reply, needs_whole_ttl=not self.release_at_exit))
            process_exit.track(
                self.hold, process_exit.Release(self.run.creator, self._revocation(), self.release_at_exit)
            )
        except BaseException as error:
            if self._granted:
                self.hold.end("released")
            rejected = isinstance(error, Error) and not error.in_doubt and not reply
            if not rejected and not isinstance(error, GeneratorExit):
                await session.clean_up(cancel)
            process_exit.untrack(self.hold)
            raise

    def _keep(self, reply: Reply) -> None:
        lease, sent = reply
        self.hold.id, self._granted = lease["id"], lease
        self.run.latest_lease = lease["id"]
        self.hold.limits = Limits(self._request | {"ttl_ms": lease["ttl_ms"]}, sent)
        self.hold.extend(lease, sent)
        self.run.keeper.add(self.hold)
        self._owner_pid = os.getpid()

    def _revocation(self) -> Call | None:
        """Return the call for an exit in the middle of the work, which a child process may still continue."""
        # A lock delay shows that the target checks no fences, so it gets the rest of the TTL as well.
        if not self.run.is_creators or self._request.get("lock_delay_ms"):
            return None
        body = {"fence": self.granted["fence"], "reason": "the holder exited in the middle of its work"}
        return Call("POST", f"/v1/leases/{self.hold.id}/revoke", body)

    async def release(self, check: bool = False) -> None:
        """Release the lease. With `check`, raise `LeaseLost` if it did not last until now."""
        if self._owner_pid != os.getpid():
            return
        reason, self._owner_pid = self.hold.reason, None
        self.hold.end("released")
        # A release is a clean end. After a missed deadline, successors must see an expiry instead.
        if reason not in ("expired", "exiting"):
            ended = await self._session.clean_up(Call("DELETE", f"/v1/leases/{self.hold.id}"))
            if isinstance(ended, Error):
                reason = reason or loss_reason(ended)
            elif ended["reason"] not in ("released", "expired", "max_hold", "stalled"):
                # The local deadline has shown that any timeout came after the work.
                reason = reason or ended["reason"]
        process_exit.untrack(self.hold)
        if check and reason:
            raise self.lost(reason)
