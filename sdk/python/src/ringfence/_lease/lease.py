"""Acquiring and releasing a lease."""

import os
from dataclasses import replace

from .._common.time import now
from .._common.types import Json
from .._transport.session import Call, Reply, Session, key_header, new_key
from ..errors import Conflict, Error, InvalidRequest, LeaseLost
from . import process_exit
from .evidence import count_write
from .hold import Hold, usable_until
from .keeper import loss_reason
from .run import RunState
from .step_context import current_step, refuse_unnamed, unnamed

MAX_WAIT_S = 300
# Short polls detect a hung node, which closes no connection.
POLL_S = 2
RETRY_S = 0.25


class LeaseState:
    _LOSS_ADVICE = "stop writing and acquire a new lease"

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
        return LeaseLost(
            f"lease {self.hold.id or 'request'} has ended ({reason}); {self._LOSS_ADVICE}",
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

    def check_not_strict(self, method: str) -> None:
        if self.run.job or current_step():
            refuse_unnamed(self.run, unnamed(f"its history would miss a write that uses `{method}`"))

    def note_manual_write(self) -> None:
        """Note a write that no adapter follows, and whose outcome the SDK therefore never learns."""
        count_write(self.run.writes)
        self.run.keys.overtake()

    def headers(self, key: str | None) -> dict[str, str]:
        return {"Ringfence-Grant": self.required_grant(), **({} if key is None else key_header(key))}

    async def acquire(self, wait_s: float, wait_for_own_run: bool = False) -> None:
        if self._granted:
            raise InvalidRequest(f"{self.hold.id} was already acquired; call run.lease() for another lease")
        deadline = now() + wait_s
        while True:
            left_s = max(deadline - now(), 0)
            try:
                return await self._acquire_or_cancel(left_s)
            except Error as error:
                # The request has ended for certain, so a new key cannot yield a second lease. The last
                # request does not wait, and so reports the current holders.
                expired = isinstance(error, LeaseLost) and error.reason == "expired"
                own = wait_for_own_run and error.code == "already_held"
                if not (
                    left_s and (expired or own or error.code in ("write_set_conflict", "approval_pending"))
                ):
                    raise
            await self._session.io.sleep(min(RETRY_S, deadline - now()))

    async def _acquire_or_cancel(self, wait_s: float) -> None:
        self._check_wanted()
        session, key, reply = self._session, new_key(), None
        body, headers = self._request, {}
        if wait_ms := round(min(wait_s, MAX_WAIT_S) * 1000):
            body, headers = {**body, "wait_ms": wait_ms}, {"Prefer": "respond-async"}
        deadline = now() + wait_s
        # This call leaves the queue or releases the lease, whichever applies when it arrives.
        cancel = Call("POST", "/v1/leases/cancel", {"key": key})
        try:
            process_exit.track(self.hold, process_exit.Release(session, cancel, self.release_at_exit))
            reply = await session.send(Call("POST", "/v1/leases", body, key, headers))
            self._keep(await self._wait_for_grant(reply, deadline))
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

    def _check_wanted(self) -> None:
        if reason := self.hold.reason:
            raise self.lost(reason)

    async def _wait_for_grant(self, reply: Reply, deadline: float) -> Reply:
        lease, sent = reply
        path = f"/v1/leases/{lease['id']}"
        while lease["state"] == "waiting":
            self._check_wanted()
            poll = Call("GET", f"{path}?wait_ms={POLL_S * 1000}", poll_s=POLL_S)
            lease = (await self._session.send(poll, max(deadline - now(), 0))).body
        if lease["state"] == "ended":
            if lease["reason"] == "released":
                raise Conflict(f"the request for {lease['id']} was canceled", code="canceled")
            raise self.lost(lease["reason"])
        # After a wait or a slow response, a renewal establishes how much time is really left.
        if lease is not reply.body or now() >= (sent + usable_until(lease, sent)) / 2:
            options = {} if self.hold.has_grant else {"grant": False}
            renewed, sent = await self._session.send(Call("POST", f"{path}/renew", options))
            lease = {**renewed, "previous": lease["previous"] or renewed["previous"]}
            if usable_until(lease, sent) <= now():
                raise self.lost("expired")
        return Reply(lease, sent)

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
