"""The handler's view of an admitted write."""

import copy
from typing import Any, NoReturn

from ...errors import ConfigurationError
from .._common.rejection import MissingVersion, Rejection
from .._database.confinement import Confinement
from .._route.claim import Claim
from .attempt import Attempt
from .recent import DELETED


class Write:
    """An admitted write. No other guarded write to its resource runs until it has ended.

    To recreate a deleted row, call `check_version(None)`, and set `version` to `version_after(stored)`. The
    guard commits only for agents, so a handler that people share needs its own commit.
    """

    def __init__(self, attempt: Attempt, db: Any) -> None:
        self._attempt = attempt
        self.db = db
        """The connection or session whose transaction the write must use."""
        self.resource = attempt.resource
        """The ID of the resource."""
        self.command: Any = copy.deepcopy(attempt.command)
        """The validated body, or the result of the route's `command` function."""
        self.preview = attempt.preview
        """Whether the write will be rolled back because the caller asked for a preview."""
        self.principal: str = attempt.grant["principal"]
        """The principal that holds the lease."""
        self.fence: int = attempt.grant["fence"]
        """The lease's fencing token."""
        self.previous_version: int | None = None
        """The version that the handler passed to `check_version` or `next_version`."""
        self.version_matched = False
        """Whether the handler has checked the version successfully."""
        self.changed_fields: list[str] = []
        """The names that the handler passed to `changed`."""
        self._version: int | None = None
        self._version_floor = 0
        self._missable_version: int | None = None
        self._confinement = Confinement()
        self._was_read_early = False
        self._claim: Claim | None = None
        self._claimed = False

    def __repr__(self) -> str:
        return f"<Write {self.resource} fence={self.fence}>"

    @property
    def version(self) -> int | None:
        """The version after the write, which becomes the response's `ETag`."""
        return self._version

    @version.setter
    def version(self, version: int | None) -> None:
        # A creation that continues after the version of a deleted row has seen that row.
        missed = self._missable_version
        if missed and version and self.previous_version is None and version <= missed:
            self._reject_early_read(missed)
        self._version = version

    def check_version(self, current: int | None) -> None:
        """Reject the write unless the caller expected `current`, which is `None` for a missing resource.

        The write is also rejected if `current` was read before another guarded write replaced that version.
        """
        if current is not None and (not isinstance(current, int) or isinstance(current, bool) or current < 1):
            raise ConfigurationError(f"the version of {self.resource} is {current!r}; use integers from 1")
        self.previous_version, self._was_read_early = current, not self._confinement.queries
        missed = self._missable_version
        if current and missed is not None and (missed == DELETED or current < missed):
            self._reject_early_read(missed or None)
        if self._attempt.expected:
            self._attempt.expected.check(current)
        elif self._attempt.route.versioned:
            raise MissingVersion(self.resource)
        self.version_matched = True

    def next_version(self, current: int | None) -> int:
        """Call `check_version`, then set `version` to the next number and return it for you to store."""
        self.check_version(current)
        # The setter must compare the plain count, because the floor could hide an early read.
        self.version = (current or 0) + 1
        self._version = version = self.version_after(current)
        return version

    def version_after(self, current: int | None) -> int:
        """Return the number after `current`, skipping those that a restore may have lost. Checks nothing."""
        return max(current or 0, self._version_floor) + 1

    def changed(self, *fields: str) -> None:
        """Name the changed fields, for the receipt and for later `stale_version` errors."""
        self.changed_fields.extend(fields)

    def claim(self) -> Claim:
        """Begin the route's external effect. Call this after your checks and before you call the provider.

        An error before this call frees the idempotency key. An error after it leaves the outcome unknown.
        """
        if not self._claim:
            raise ConfigurationError(
                "the route has no external effect; declare it with `effect=ExternalEffect(…)`"
            )
        if self._attempt.route.versioned and not self.version_matched:
            raise ConfigurationError(
                f"the version of {self.resource} was not checked before `write.claim()`; "
                "call `write.next_version(current)` first, or declare the route with `versioned=False`"
            )
        if not self._claimed and not self._claim.remaining:
            raise Rejection("busy", "the deadline passed before the effect began; retry with the same key")
        self._claimed = True
        return self._claim

    def _reject_early_read(self, actual: int | None) -> NoReturn:
        self.previous_version, self.version_matched = actual, False
        if self._attempt.expected:
            self._attempt.expected.check(actual)
        raise Rejection("busy", "the resource changed during the request; retry with the same key")
