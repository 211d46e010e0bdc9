"""The requests that renew a client's leases.

Runs that are due together share a request under their creator's token. Any other run, such as a job's, sends
its own. A limited number of threads send them, and none waits for a connection.
"""

import functools
import math
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from .._common.log import log
from .._common.time import now
from .._common.types import Json, present
from .._common.workers import Workers
from .._transport.credential import Credential
from .._transport.pool import Abort
from .._transport.session import SEND_TIMEOUT_S, Call, Nodes, Session, backoff_s
from ..errors import Error, Forbidden, Unauthorized
from .hold import MIN_INTERVAL_S, Hold

if TYPE_CHECKING:
    from .keeper import Keeper

Batch = dict["Keeper", list[Hold]]

MAX_IN_FLIGHT = 32
MAX_SHARED_LEASES = 1000
# The time after which a run tries its creator's token again.
ALONE_S = 30
# An abort cannot end the wait for a connection, so that has a short limit.
CONNECT_S = 2.0
MAX_RESPONSE_S = 3 * SEND_TIMEOUT_S
# A request that has been in flight for less time is never aborted.
MIN_SLOW_S = 0.25


def loss_reason(error: Error) -> str | None:
    """Return a reason if the error means that all of the run's leases are unusable."""
    return error.code if isinstance(error, Unauthorized | Forbidden) or error.code == "run_ended" else None


@dataclass(eq=False)
class _Renewal:
    session: Session
    keepers: dict[Hold, "Keeper"]
    is_shared: bool
    since: float
    """When it was queued, and later when it was started."""
    node: int = 0
    retry_at: float = math.inf
    abort: Abort = field(default_factory=Abort)

    def __post_init__(self) -> None:
        self.deadline = min(hold.deadline for hold in self.keepers)

    @property
    def send_timeout_s(self) -> float:
        """The time without a response after which to ask another node."""
        return min(max((self.deadline - self.since) / 3, MIN_INTERVAL_S), SEND_TIMEOUT_S)


class Renewals:
    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes
        self._workers = Workers("renewal", MAX_IN_FLIGHT)
        self._queued: set[_Renewal] = set()
        # In the order of their starts.
        self._in_flight: dict[_Renewal, None] = {}

    def start(self, due: Batch) -> None:
        at = now()
        for batch in _batches(due, at):
            first, is_shared = next(iter(batch)), len(batch) > 1
            session = first.creator if first.creator and is_shared else first.session
            keepers = {hold: keeper for keeper, holds in batch.items() for hold in holds}
            renewal = _Renewal(session, keepers, is_shared, at)
            for hold in keepers:
                hold.renew_at = math.inf
            self._queued.add(renewal)
            self._workers.submit(functools.partial(self._run, renewal), renewal.deadline)

    def make_room(self) -> float:
        """Abort slow requests whose threads other renewals need. Return when to call this again."""
        at = now()
        waits = [(renewal.send_timeout_s / 2, at - renewal.since) for renewal in self._queued.copy()]
        if exceeded_s := [limit_s for limit_s, waited_s in waits if waited_s >= limit_s]:
            slow_since = at - max(min(exceeded_s), MIN_SLOW_S)
            slow = [renewal for renewal in self._in_flight.copy() if renewal.since <= slow_since]
            # The oldest continue, because otherwise no request would succeed while the whole cluster is slow.
            for renewal in slow[MAX_IN_FLIGHT // 2 :]:
                renewal.abort()
        return at + min((limit_s for limit_s, _ in waits), default=math.inf)

    async def _run(self, renewal: _Renewal) -> None:
        at = renewal.since = now()
        for other in self._in_flight.copy():
            if other.retry_at <= at:
                self._nodes.avoid(other.node)

        # At `retry_at`, another request starts. This one stays in flight and can still succeed.
        renewal.node, renewal.retry_at = self._nodes.preferred, at + renewal.send_timeout_s
        holds = [hold for hold in renewal.keepers if not hold.reason]
        for hold in holds:
            hold.renew_at = renewal.retry_at
        self._in_flight[renewal] = None
        self._queued.discard(renewal)
        try:
            if holds:
                await self._send(renewal, holds)
        except Error as error:
            self._failed(renewal, error)
        finally:
            del self._in_flight[renewal]

    async def _send(self, renewal: _Renewal, holds: list[Hold]) -> None:
        leases = [present(lease=hold.id, progress=hold.progress) for hold in holds]
        body = {"leases": leases, "grants": any(hold.has_grant for hold in holds)}
        # A response after the last deadline could not revive a lease.
        useful_s = min(max(hold.deadline for hold in holds) - renewal.since, MAX_RESPONSE_S)
        call = Call(
            "POST", "/v1/leases/renew", body, poll_s=max(useful_s - CONNECT_S, 0), abort=renewal.abort
        )
        reply = await renewal.session.send_once(call, renewal.node, CONNECT_S)

        for hold, asked, result in zip(holds, leases, reply.body["results"], strict=True):
            if result.get("expires_in_ms") is not None:
                hold.renewed(result, reply.sent, asked.get("progress"))
            else:
                _apply_rejection(renewal, hold, result)

    def _failed(self, renewal: _Renewal, error: Error) -> None:
        if renewal.is_shared and 400 <= (error.status or 0) < 500:
            # The runs outlive their creator's token, and have rate limits of their own.
            for hold in renewal.keepers:
                _retry_alone(renewal, hold)
        elif not renewal.is_shared and (reason := loss_reason(error)):
            next(iter(renewal.keepers.values())).end_all(reason)
            return
        else:
            self._nodes.avoid(renewal.node)
            sooner = min(now() + backoff_s(5, error), renewal.retry_at)
            for hold in renewal.keepers:
                if hold.renew_at == renewal.retry_at:
                    hold.renew_at = sooner
        # Last, because the application's handler may block.
        log.info("failed to renew %d leases; retrying until their deadline: %s", len(renewal.keepers), error)


def _batches(due: Batch, at: float) -> Iterator[Batch]:
    """Divide the leases into requests. Those of one run stay together."""
    shared: dict[Credential, tuple[Batch, int]] = {}
    for keeper, holds in due.items():
        if not holds:  # A response has arrived meanwhile.
            continue
        if not keeper.creator or at < keeper.alone_until:
            yield {keeper: holds}
            continue

        batch, count = shared.get(keeper.creator.credential, ({}, 0))
        if batch and count + len(holds) > MAX_SHARED_LEASES:
            yield batch
            batch, count = {}, 0
        batch[keeper] = holds
        shared[keeper.creator.credential] = batch, count + len(holds)
    for batch, _ in shared.values():
        yield batch


def _apply_rejection(renewal: _Renewal, hold: Hold, result: Json) -> None:
    if renewal.is_shared and result.get("error") in ("not_found", "forbidden"):
        # The token may have been replaced by another principal's, but the run's own still works.
        _retry_alone(renewal, hold)
    elif result.get("error") in ("lease_ended", "run_ended", "not_found", "forbidden"):
        hold.end(result.get("reason") or result["error"])


def _retry_alone(renewal: _Renewal, hold: Hold) -> None:
    renewal.keepers[hold].alone_until = now() + ALONE_S
    if hold.renew_at == renewal.retry_at:
        hold.renew_at = now()
