"""Replays the refusal of a step that the job has already got past.

A card is declined, the job pays by wallet, and its worker dies. If the retry sent the charge again and the
card accepted it, the order would be paid twice.
"""

import sys
import threading
from typing import TYPE_CHECKING, Any

import httpx

from .._transport.session import Session
from ..errors import NoEffect, WriteRejected
from .advice import resolve_command
from .records import Entry
from .responses import response_of

if TYPE_CHECKING:
    from .job import HeldJob

# A stale or throttled write can succeed unchanged, or after a new read.
_RETRIED = (408, 412, 425, 428, 429)
_APPROVAL_REQUIRED = 409
_STATUS_ERRORS = (("httpx", "HTTPStatusError"), ("httpx2", "HTTPStatusError"), ("requests", "HTTPError"))


def _refusal_of(entries: list[Entry]) -> Entry | None:
    """Return a step's last write if it was refused. After a spent key, a replay leaves an empty entry."""
    last, sent = entries[-1], [each for each in entries if each.target]
    if last.is_finished or last.is_stale or last.resolution or last.undoes or last.tool:
        return None
    return sent[-1] if sent and _is_refused(sent[-1]) else None


def _is_refused(entry: Entry) -> bool:
    if entry.outcome != "not_done" or entry.is_stale or entry.resolution:
        return False
    if entry.status is None:
        # A run-once function records no status. Its target is an action, without a method.
        return bool(entry.operation) and " " not in str(entry.target)
    awaits_approval = entry.status == _APPROVAL_REQUIRED and entry.approval_operation
    return 400 <= entry.status < 499 and entry.status not in _RETRIED and not awaits_approval


def _is_in_effect(entry: Entry) -> bool:
    return not (entry.is_unwritten or entry.undoes or entry.undone_by)


def passed_refusals(history: list[Entry]) -> dict[str, tuple[Entry, set[str]]]:
    """Return each refused step with the later steps that have written since."""
    # A step gets another entry when its key is spent, so only its first one shows the order of the calls.
    steps: dict[str, list[Entry]] = {}
    for entry in sorted(history, key=lambda each: each.number):
        if entry.name and entry.called_in:
            steps.setdefault(entry.name, []).append(entry)

    names, refusals = list(steps), {}
    for index, name in enumerate(names):
        if refused := _refusal_of(steps[name]):
            later = (each for other in names[index + 1 :] for each in steps[other])
            writers = {str(it.name) for it in later if _is_in_effect(it) and it.attempt >= refused.attempt}
            refusals[name] = refused, writers
    return refusals


class Refusals:
    """The refusals of a job's earlier attempts."""

    def __init__(self, job: "HeldJob") -> None:
        self._job, self._lock = job, threading.Lock()
        self._passed: dict[str, tuple[Entry, set[str]]] | None = None
        self._called: set[str] = set()

    def note_call(self, step: str) -> None:
        """The first call reads the history, before a `begin` changes it."""
        with self._lock:
            if self._passed is None:
                self._passed = passed_refusals(list(self._job.entries.copy().values()))
            self._called.add(step)

    async def replay(self, session: Session, step: str) -> None:
        """Raise the recorded refusal of a step, if it has one."""
        if step not in (self._passed or {}):
            return
        entry, writers = (self._passed or {})[step]

        # A step that this attempt has already called does not depend on this call's outcome.
        if not (fallbacks := sorted(writers - self._called)):
            return
        if entry.status is None:
            operation = await session.get(f"/v1/operations/{entry.operation}")
            if operation["state"] == "failed" or operation.get("approval"):
                return

        status = f" with the status {entry.status}" if entry.status else ""
        error = WriteRejected(
            f"the step {step!r} was rejected{status} in attempt {entry.attempt}, and the step "
            f"{fallbacks[0]!r} has written since, so it does not run again; catch WriteRejected around it, "
            f"or run {resolve_command(self._job.lease.job, step, '--again')}",
            problem={"status": entry.status},
        )
        if not entry.status:
            raise _also(error, NoEffect)
        stored = await self._job.responses(session, [entry]) if entry.operation else {}
        error.response = stored.get(entry.number) or response_of(entry, entry.status, [], b"")
        raise _also(error, *_status_errors(), request=error.response.request)


def _status_errors() -> list[type]:
    loaded = (
        getattr(sys.modules.get(module), name, httpx.HTTPStatusError) for module, name in _STATUS_ERRORS
    )
    return list(dict.fromkeys(loaded))


def _also(error: WriteRejected, *kinds: type, **attributes: object) -> WriteRejected:
    """Return a copy that also reaches the first attempt's handler, as for `raise_for_status`."""
    members = {"__module__": WriteRejected.__module__, "__reduce__": lambda _: error.__reduce__()}
    kind: Any = type(WriteRejected.__name__, (WriteRejected, *kinds), members)
    copy: WriteRejected = kind.__new__(kind)
    for name, value in {"args": error.args, **vars(error), **attributes}.items():
        setattr(copy, name, value)
    return copy
