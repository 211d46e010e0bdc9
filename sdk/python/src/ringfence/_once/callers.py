"""Finds out whether a call is still waiting to execute a queued operation.

The cluster shows the same state for that operation as for one that a call has left without effect.
"""

from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager

from .._common import fork
from .._common.types import Json
from .._transport.session import Session, route
from ..errors import Forbidden, NotFound
from .intent import Intent

# The time that a call in another process gets between its claim, or its approval, and its lease request.
GRACE_S = 1.0


class LocalCalls:
    def __init__(self) -> None:
        self.requeued: deque[str] = deque(maxlen=1024)
        """The IDs of the operations that this process has left without effect."""
        self.after_fork()
        fork.register(self)

    def after_fork(self) -> None:
        self._active: dict[int, Intent] = {}

    @contextmanager
    def track(self, intent: Intent) -> Iterator[None]:
        self._active[id(intent)] = intent
        try:
            yield
        finally:
            self._active.pop(id(intent), None)

    def include(self, slot: str, operation: Json) -> bool:
        return any(
            each.slot == slot and each.is_command_of(operation) for each in self._active.copy().values()
        )


LOCAL_CALLS = LocalCalls()


async def has_caller(session: Session, slot: str, operation: Json, own_lease: str | None) -> bool:
    for delay_s in (0,) if operation["id"] in LOCAL_CALLS.requeued else (0, GRACE_S):
        await session.io.sleep(delay_s)
        if LOCAL_CALLS.include(slot, operation) or await _has_lease_request(session, operation, own_lease):
            return True
    return False


async def _has_lease_request(session: Session, operation: Json, own_lease: str | None) -> bool:
    """A call names its operation as the purpose of its lease."""
    segments = operation["resource"].split("/")
    try:
        resource = await session.get(route("/v1/resources" + "/{}" * len(segments), *segments))
        # A call that waits for a lease of its own run is not in the queue.
        for holder in resource["holders"]:
            is_of_its_run = holder["run"] == operation.get("run") and holder["lease"] != own_lease
            if is_of_its_run or holder.get("purpose") == operation["id"]:
                return True
        for waiter in resource["waiting"]:
            if (await session.get(f"/v1/leases/{waiter['lease']}")).get("purpose") == operation["id"]:
                return True
    except (Forbidden, NotFound):
        return True
    return False
