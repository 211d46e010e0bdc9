"""The members that all lease handles have."""

from .._common.time import now
from .._common.types import Json
from .freeze import check_unfrozen
from .lease import LeaseState


class LeaseView:
    """A lease as its holder sees it. No member blocks, and any thread can use them."""

    def __init__(self, state: LeaseState) -> None:
        self._state = state

    def __repr__(self) -> str:
        status = (
            f"{self.id} fence={self.fence} {self.reason or 'held'}" if self._state.hold.id else "not acquired"
        )
        return f"<{type(self).__name__} {status}>"

    @property
    def id(self) -> str:
        """The lease's ID."""
        return str(self._state.granted["id"])

    @property
    def fence(self) -> int:
        """The fencing token."""
        return int(self._state.granted["fence"])

    @property
    def chosen(self) -> str | None:
        """The member of the pool that was granted, or the first of several. `None` without a pool."""
        return self._state.granted.get("chosen")

    @property
    def members(self) -> list[str]:
        """All members of the pool that were granted, in its order."""
        return list(self._state.granted.get("members") or ([self.chosen] if self.chosen else []))

    @property
    def previous(self) -> list[Json]:
        """Earlier leases that ended uncleanly, with their `unknown_operations`."""
        return list(self._state.granted["previous"])

    @property
    def grant(self) -> str:
        """The latest grant. Raises `LeaseLost` after a loss, and `InvalidRequest` with `grant=False`."""
        return self._state.required_grant()

    @property
    def reason(self) -> str | None:
        """The cause of the end, such as `expired` or `revoked`, or `None` while held."""
        return self._state.hold.reason

    @property
    def remaining(self) -> float:
        """Seconds for which the lease lasts without another renewal."""
        hold = self._state.hold
        return max(hold.deadline - now(), 0) if hold.id and not hold.reason else 0

    def check(self) -> None:
        """Raise `LeaseLost` unless the lease is held, and `Frozen` once a renewal has shown a freeze."""
        check_unfrozen(self._state)

    def headers(self, key: str | None = None) -> dict[str, str]:
        """Return the headers for one write to a guarded target.

        Call it for each write, because every renewal replaces the grant.

        Args:
            key: The write's idempotency key, which a guarded target requires. Without it, add the
                `Idempotency-Key` header yourself.

        Raises:
            LeaseLost: The lease is lost or released.
            InvalidRequest: The lease has not been acquired, or was acquired with `grant=False`.
            StepError: The lease is that of a job, whose writes need `GuardAuth` or `GatewayAuth`.
        """
        self._state.note_manual_write()
        return self._state.headers(key)

    def progress(self) -> None:
        """Report progress with the next renewal, which a lease with `stall` requires."""
        if self._state.hold.progress is not None:
            self._state.hold.progress += 1
