"""Saves a request for each new step, by sending its `begin` with its next event."""

import threading
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from ..errors import StepError
from .records import Begin, JobRecord

MAX_NAME_BYTES = 256


class Deferred(NamedTuple):
    begin: Begin
    sequence: int


class DeferredBegins:
    """The cluster does not know that these steps are running, so the worker makes its checks meanwhile."""

    def __init__(self, sequence: Iterator[int]) -> None:
        self.pending: dict[str, Deferred] = {}
        self._sequence = sequence
        self._known_names: set[str | None] = set()
        self._may_defer = True
        self._lock = threading.Lock()

    def observe(self, job: JobRecord) -> None:
        """Take note of the history. It is empty in the first attempt, and a later one reads it first."""
        with self._lock:
            self._known_names.update(entry.name for entry in job.history)
            has_loss = any(entry.outcome == "lost" for entry in job.history)
            if has_loss or job.was_resumed or job.attention:
                self._may_defer = False

    def defer(self, begin: Begin) -> bool:
        """Return whether the step is certainly new, so that its function can run at once."""
        name, undoes = begin.step, begin.undoes
        # The cluster decides on any name that it might reject.
        if not (isinstance(name, str) and name.isprintable() and name.strip()):
            return False
        if len(name.encode()) > MAX_NAME_BYTES:
            return False

        with self._lock:
            if name in self.pending:
                raise _running(name, "this attempt has already called it, so give each call its own name")
            if isinstance(undoes, str) and undoes in self.pending:
                raise _running(undoes, "wait for it before undoing it")

            is_plain = undoes is None and not (begin.tool or begin.unguarded)
            is_new = self._may_defer and is_plain and name not in self._known_names
            self._known_names.add(name)
            if is_new:
                self.pending[name] = Deferred(begin, next(self._sequence))
            return is_new

    def sequence_of(self, step: str) -> int | None:
        """Return the number for another caller's event that carries the step's `begin`.

        It is lower than that of any event of the step, which would look outdated if it arrived second.
        """
        return deferred.sequence if (deferred := self.pending.get(step)) else None

    def disable(self) -> list[str]:
        """Defer no further step, and return those that are still deferred."""
        with self._lock:
            self._may_defer = False
            return list(self.pending)

    def stop(self, advice: str, running: Iterable[str] = ()) -> None:
        """Defer no further step, or raise with `advice` if one is still running."""
        with self._lock:
            if names := [*self.pending, *running]:
                raise _running(names[0], advice)
            self._may_defer = False


def _running(name: str, advice: str) -> StepError:
    return StepError(f"the step {name!r} is still running; {advice}", code="invalid_transition")
