"""Signs that a run-once function has had an effect, although a guard has rejected its write."""

import sys
from collections import deque
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

from .._values.hints import lineage

# After these, a request may have arrived although its response did not.
_LOST_RESPONSE = (
    "Timeout",
    "TimeoutError",
    "TimeoutException",
    "TimeoutExpired",
    ".BrokenPipeError",
    ".ConnectionAbortedError",
    ".ConnectionResetError",
    ".IncompleteRead",
    ".OutcomeUnknown",
    ".ReadError",
    ".RemoteProtocolError",
    ".ServerDisconnectedError",
    ".WriteError",
    "urllib3.ProtocolError",
)


class Writes:
    """Counts the writes that the adapters have authorized."""

    def __init__(self) -> None:
        self.count = 0
        self.rejected: deque[int] = deque(maxlen=1024)
        """The numbers of the writes that certainly had no effect."""

    def may_have_effect(self, after: int = 0) -> bool:
        return self.count - after > len({number for number in self.rejected.copy() if number > after})


CURRENT_WRITES: ContextVar[Writes | None] = ContextVar("ringfence_writes", default=None)


def count_write(*fallbacks: Writes | None) -> Callable[[], None]:
    """Count a write for the running function. A thread of that function has only the `fallbacks`.

    Returns the function to call if the target rejects the write.
    """
    current, numbers = CURRENT_WRITES.get(), []
    for writes in [current] if current else filter(None, fallbacks):
        writes.count += 1
        numbers.append((writes, writes.count))

    def reject() -> None:
        for writes, number in numbers:
            writes.rejected.append(number)

    return reject


class Evidence:
    """Observes one call of a function, in a `with` block."""

    def __init__(self, of_run: Writes) -> None:
        self._own, self._of_run, self._before = Writes(), of_run, of_run.count
        self._handled = sys.exc_info()[1]

    def __enter__(self) -> None:
        self._token = CURRENT_WRITES.set(self._own)

    def __exit__(self, *_: object) -> None:
        CURRENT_WRITES.reset(self._token)

    def suggests_effect(self, error: BaseException | None) -> bool:
        if self._own.may_have_effect() or self._of_run.may_have_effect(after=self._before):
            return True
        # An exception that the caller was already handling is in the chain too.
        seen = {id(self._handled)}
        pending: list[Any] = [error]
        while pending:
            if isinstance(each := pending.pop(), BaseException) and id(each) not in seen:
                names = lineage(type(each))
                if any(name.endswith(_LOST_RESPONSE) for name in names):
                    return True
                seen.add(id(each))
                is_group = any(name.endswith(".BaseExceptionGroup") for name in names)
                pending += [
                    each.__cause__,
                    each.__context__,
                    *(getattr(each, "exceptions", ()) if is_group else ()),
                ]
        return False
