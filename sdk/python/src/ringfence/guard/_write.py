"""The handler's view of an admitted write."""

import copy
from typing import Any

from ..errors import ConfigurationError
from ._attempt import Attempt
from ._headers import missing_version


class Write:
    """An admitted write. It holds a lock on its resource until the transaction ends."""

    def __init__(self, attempt: Attempt, db: Any) -> None:
        self._attempt = attempt
        self.db = db
        """The connection or session whose transaction the write must use."""
        self.resource = attempt.resource
        self.command: Any = copy.deepcopy(attempt.command)
        self.preview = attempt.preview
        self.principal: str = attempt.grant["principal"]
        self.fence: int = attempt.grant["fence"]
        self.version: int | None = None
        """The version after the write, which becomes the response's `ETag`."""
        self.previous_version: int | None = None
        self.version_matched = False
        self.changed_fields: list[str] = []

    def __repr__(self) -> str:
        return f"<Write {self.resource} fence={self.fence}>"

    def check_version(self, current: int | None) -> None:
        """Reject the write unless the caller expected `current`, which is `None` for a missing resource."""
        if current is not None and (not isinstance(current, int) or current < 1):
            raise ConfigurationError(f"the version of {self.resource} is {current!r}; use integers from 1")
        self.previous_version = current
        if self._attempt.expected:
            self._attempt.expected.check(current)
        elif self._attempt.route.versioned:
            raise missing_version()
        self.version_matched = True

    def next_version(self, current: int | None) -> int:
        """Call `check_version`, then set `version` to the next number and return it for you to store."""
        self.check_version(current)
        self.version = (current or 0) + 1
        return self.version

    def changed(self, *fields: str) -> None:
        """Name the changed fields, for the receipt and for later `stale_version` errors."""
        self.changed_fields.extend(fields)
