"""One caller's wait for a lease, which can take several requests."""

from collections.abc import Callable

from .._common.time import now
from .._common.types import Json, grant_field
from .._transport.session import Call, Reply, Session
from ..errors import Conflict, LeaseLost, from_problem
from .hold import Hold, usable_until
from .polls import LATE_S, POLL_S, poller_of
from .run import RunState

# The time after which a request that polls by itself tries the shared polls again.
ALONE_S = 30


class Wait:
    def __init__(
        self, run: RunState, session: Session, hold: Hold, lost: Callable[[str], LeaseLost], wait_s: float
    ) -> None:
        self._run, self._session, self._hold, self._lost = run, session, hold, lost
        self._deadline = now() + wait_s
        self._early: Json | None = None
        """The lease, if a shared poll has returned it with its first grant."""

    @property
    def left_s(self) -> float:
        return max(self._deadline - now(), 0)

    def check_wanted(self) -> None:
        if reason := self._hold.reason:
            raise self._lost(reason)

    async def pause(self, delay_s: float) -> None:
        """Sleep between two requests, which counts as waiting too."""
        self._run.lifetime.begin_wait(self)
        await self._credit_if_due()
        await self._session.io.sleep(min(delay_s, self.left_s))

    async def end(self) -> None:
        """Credit the run with the time that it has waited."""
        if self._run.lifetime.end_wait(self):
            await self._run.lifetime.credit(self._session.blocking)

    async def for_grant(self, reply: Reply, needs_whole_ttl: bool = False) -> Reply:
        """Return the lease of a response once it is held. From the queue, it can have a deadline of 10 s."""
        lease, sent = reply
        while lease["state"] == "waiting":
            self._run.lifetime.begin_wait(self)
            lease = await self._poll_together(lease) or await self._poll_alone(lease)
        if lease["state"] == "ended":
            if lease["reason"] == "released":
                raise Conflict(f"the request for {lease['id']} was canceled", code="canceled")
            if lease.get("abandoned"):
                message = f"the request for {lease['id']} has lost its place in the queue"
                raise Conflict(message, code="write_set_conflict", problem={"abandoned": True})
            raise self._lost(lease["reason"])

        # This precedes the renewal, whose TTL the run's end can cut short.
        await self.end()
        is_usable = lease is reply.body or (lease is self._early and not needs_whole_ttl)
        # The deadline counts from the request. After a long wait or a slow response, only a renewal
        # establishes how much time is really left.
        if is_usable and now() < (sent + usable_until(lease, sent)) / 2:
            return Reply(lease, sent)
        return await self._renew(lease)

    async def _poll_together(self, lease: Json) -> Json | None:
        """Return the lease once it is held, or `None` if the shared polls cannot serve it or are overdue."""
        run, until = self._run, self._deadline + LATE_S
        # The creator's token serves all of its runs.
        poller = poller_of(run.creator if run.is_creators else run.session)
        with poller.polling(lease["id"], self._session.blocking) as waiter:
            self._hold.listeners.add(waiter.wake)
            try:
                while not waiter.is_done and now() < until:
                    self.check_wanted()
                    await waiter.sleep(min(until, run.lifetime.due_at))
                    await self._credit_if_due()
            finally:
                self._hold.listeners.discard(waiter.wake)

        if not waiter.result:
            return None
        if waiter.result["state"] == "held":
            self._early = waiter.result.get("granted")
            return self._early or {**lease, "state": "held"}
        error = from_problem(waiter.result["error"])
        if error.code == "run_ended":
            # A single poll reports this as the end of the lease.
            raise LeaseLost(str(error), problem={"lease": lease["id"], "reason": "run_ended"})
        raise error

    async def _poll_alone(self, lease: Json) -> Json:
        poll = Call("GET", f"/v1/leases/{lease['id']}?wait_ms={POLL_S * 1000}", poll_s=POLL_S)
        until = now() + ALONE_S
        while lease["state"] == "waiting" and now() < until:
            self.check_wanted()
            await self._credit_if_due()
            lease = (await self._session.send(poll, self.left_s)).body
        return lease

    async def _credit_if_due(self) -> None:
        await self._run.lifetime.credit(self._session.blocking, only_if_due=True)

    async def _renew(self, lease: Json) -> Reply:
        call = Call("POST", f"/v1/leases/{lease['id']}/renew", grant_field(self._hold.has_grant))
        renewed, sent = await self._session.send(call, self.left_s)
        if usable_until(renewed, sent) <= now():
            raise self._lost("expired")
        return Reply({**renewed, "previous": lease["previous"] or renewed["previous"]}, sent)
