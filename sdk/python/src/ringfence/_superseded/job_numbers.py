"""Numbers a non-strict assignment's writes to one method and path, so that a retry repeats their keys.

A rejected write passes its number on. On the next worker, it therefore conflicts with the write that took the
number, just as a reworded write conflicts with its original. The two look alike, so the number stays
unmatched, and later writes try it before they take a new one. Trying a used key has no effect.
"""

import hashlib
import itertools

# After a run of rejected writes, the match is the oldest number. After reworded ones, it is among the newest.
CANDIDATES_PER_END = 3


def job_key(job: str, step: str) -> str:
    digest = hashlib.sha256(b"ringfence/derived-key/1\n")
    for part in (b"job", job.encode(), step.encode()):
        digest.update(len(part).to_bytes(8, "big") + part)
    return digest.hexdigest()[:32]


class Series:
    def __init__(self) -> None:
        self.used: set[int] = set()
        self.unmatched: set[int] = set()

    def candidates(self) -> list[int]:
        numbers = sorted(self.unmatched)
        del numbers[CANDIDATES_PER_END:-CANDIDATES_PER_END]
        return numbers


class Position:
    """The number of one write: each candidate in turn, and then a number of its own."""

    def __init__(self, series: Series) -> None:
        self._series, self._candidates = series, series.candidates()
        self._advance()

    def _advance(self) -> None:
        # A rebuilt write may conflict with its own lost attempt, which no later write must replay.
        self.is_rebuilt = False
        self._is_own = not self._candidates
        free = itertools.filterfalse(self._series.used.__contains__, itertools.count(1))
        self.number = next(free) if self._is_own else self._candidates.pop(0)
        self._series.used.add(self.number)

    def key(self, job: str, series: str) -> str:
        return job_key(job, f"{series} {self.number}")

    def on_conflict(self, has_failed: bool) -> bool:
        """Note that another write has the number. Return whether this one has moved to another."""
        if has_failed or not self._is_own:
            self._advance()
            return True
        if not self.is_rebuilt:
            self._series.unmatched.add(self.number)
        return False

    def on_result(self) -> bool:
        """Claim the number. Return whether this write has moved, because an equal one claimed it first."""
        if not self._is_own and self.number not in self._series.unmatched:
            self._advance()
            return True
        self._series.unmatched.discard(self.number)
        self._is_own = True
        return False

    def release(self) -> None:
        if self._is_own:
            self._series.used.discard(self.number)
