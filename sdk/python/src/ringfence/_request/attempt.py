"""The context of a running run-once function."""

from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any

from .._common.types import Operation
from .._lease.view import LeaseView
from ..errors import InvalidRequest


@dataclass(frozen=True)
class Attempt:
    """A started operation, with the lease and approval statement that authorize its write."""

    operation: Operation = field(repr=False)
    """The operation, as of the start of this attempt."""
    lease: LeaseView
    """The lease under which the function runs."""
    lost: Any = field(repr=False)
    """`Lease.lost`, or in an `async` function, `AsyncLease.lost`."""
    statement: str | None = field(default=None, repr=False)
    """The signed approval statement, if the operation needed approval."""
    _rejections: list[Any] = field(default_factory=list, init=False, repr=False, compare=False)

    @property
    def key(self) -> str:
        """The idempotency key, which is the same in every attempt."""
        return self.operation["key"]

    def headers(self) -> dict[str, str]:
        """Return the headers for the write to a guarded target. Raises `LeaseLost`."""
        self.lease._state.note_manual_write()
        return self._headers()

    def _headers(self) -> dict[str, str]:
        headers = self.lease._state.headers(self.key)
        if self.statement:
            headers["Ringfence-Approval"] = self.statement
        if version := self.operation.get("expected_version"):
            headers["If-Match"] = version if version.endswith('"') else f'"{version}"'
        return headers


CURRENT: ContextVar[Attempt] = ContextVar("ringfence_attempt")


def current_attempt() -> Attempt:
    """Return the attempt of the run-once function that is running in this thread or task."""
    if attempt := CURRENT.get(None):
        return attempt
    raise InvalidRequest("no run-once function is running here; pass the lease or attempt explicitly")
