"""The oracle. It knows rows, tries and the log of a trigger, and imports nothing from the SDKs.

Behind the gateway, a loop's count of tries starts only when the guard notices a rewritten table.

On release 0.2.0, it finds a PUT that never passes, a PATCH that erases an edit, and a job that conflicts with
itself.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

Row = dict[str, Any]
MAX_FURTHER_TRIES = 2


class Violation(AssertionError):
    def __init__(self, kind: str, task: int, detail: str) -> None:
        super().__init__(f"{kind}: task {task} {detail}")
        self.kind, self.task = kind, task


@dataclass(frozen=True)
class Decision:
    """A body that a task has sent, and the copy from which it has built it. A creation has no copy."""

    task: int
    copy: Row | None
    body: Row
    is_blind: bool = False
    """Whether it has resent the body after a conflict, without a look at the new read."""


@dataclass(frozen=True)
class Change:
    """A committed write of the client."""

    old: Row | None
    new: Row


class Progress:
    """Once the faults and the other writers stop, a failed write must pass within two more tries.

    That holds in every pause between events, and not only after the last one. The tasks run one at a time,
    and each makes one write. A try reads, decides and writes.
    """

    def __init__(self) -> None:
        self.task = 0
        """The first task that the client has not finished."""
        self.further_tries: Counter[int] = Counter()
        """The number of finished tasks that have needed each number of further tries."""
        self._tries = 0
        self._is_new_attempt = False

    def note_event(self) -> None:
        """Another writer or maintenance can make the try in progress fail, so the count restarts with it."""
        self._tries = min(self._tries, 1)

    def note_fault(self) -> None:
        """A fault keeps the try in progress from getting a verdict, so the next one takes its place."""
        self._tries = 0

    def begin_attempt(self) -> None:
        """An attempt begins a try, so that a job is also stuck if it fails before it reaches its write."""
        self._is_new_attempt = False
        self.begin_try(self.task)
        self._is_new_attempt = True

    def begin_try(self, task: int) -> None:
        if task != self.task:
            return
        self._tries += not self._is_new_attempt
        self._is_new_attempt = False
        if self._tries > 1 + MAX_FURTHER_TRIES:
            raise Violation("stuck", task, f"has failed in {MAX_FURTHER_TRIES} more tries without an event")

    def finish(self, task: int) -> None:
        if task == self.task:
            self.further_tries[max(self._tries - 1, 0)] += 1
            self.task, self._tries, self._is_new_attempt = task + 1, 0, False


def check_writes(tasks: int, decisions: Sequence[Decision], changes: Sequence[Change]) -> None:
    """Each task must have written once, and have seen the row that it has replaced."""
    written: set[int] = set()
    for change in changes:
        causes = [each for each in decisions if _could_write(each, change)]
        assert causes, f"no task has sent {change}"
        # Each body has its task's number, so only a write that changes nothing can fit several tasks.
        task = causes[-1].task
        if task in written:
            raise Violation("repeated", task, f"has written again: {change}")
        if not any(_has_seen(each, change) for each in causes):
            raise Violation("lost", task, f"has replaced a row that it had not seen: {change}")
        written.add(task)

    for task in sorted(set(range(tasks)) - written):
        raise Violation("skipped", task, "has finished without a write")


def _could_write(decision: Decision, change: Change) -> bool:
    is_same_row = (decision.copy or {}).get("id") == (change.old or {}).get("id")
    return is_same_row and change.new == (change.old or change.new) | decision.body


def _has_seen(decision: Decision, change: Change) -> bool:
    if not (decision.is_blind and decision.copy and change.old):
        return decision.copy == change.old
    # Such a body may pass if it changes no column that another writer has changed.
    return all(old in (decision.copy[name], change.new[name]) for name, old in change.old.items())
