"""Connects the requests of httpx and requests to the remembered reads of their run."""

import asyncio
import sys
import threading
from collections.abc import Iterable
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlsplit
from weakref import WeakKeyDictionary

from .._common.log import warn_once
from .._lease.run import RunState
from .._lease.step_context import current_step
from .position_header import PositionHeader, shorten_joined
from .remembered import ALL_WRITES, PendingWrite, Reader, RememberedReads, Renewals, direct_reads
from .responses import READ_POSITION, field_of, is_success, resources_to_read

_CONDITIONS = ("If-Match", "If-None-Match", "Ringfence-If-Version")
_DEFAULT_PORTS = {"http": ":80", "https": ":443"}
_RUNS: WeakKeyDictionary[RunState, "RunReads"] = WeakKeyDictionary()
# A task can leave the reads after its 412 to child tasks, which inherit this.
_REJECTED: ContextVar[tuple["RunReads", Reader] | None] = ContextVar("ringfence_rejected", default=None)


@dataclass
class StepReads:
    """The reads of a running step, which count for the thread or task that has called it."""

    reader: Reader
    target: str
    redone_for: str | None = None
    """If the step runs again because of a 412, all of its direct reads are renewals for this target."""
    renewed: Renewals = field(default_factory=dict)


def rereader_of(rereads: Iterable[str]) -> Reader:
    ids = list(rereads) if isinstance(rereads, Iterable) and not isinstance(rereads, str) else None
    if ids is None or not all(isinstance(each, str) for each in ids):
        raise TypeError("`rereads` must be a list of resource IDs, as from `resources_to_read(response)`")

    reader = Reader()
    reader.expect(ALL_WRITES, ids)
    return reader


def _task_or_thread() -> object:
    with suppress(RuntimeError):
        return asyncio.current_task() or threading.current_thread()
    if trio := sys.modules.get("trio"):
        with suppress(RuntimeError):
            return trio.lowlevel.current_task()
    return threading.current_thread()


def _location_of(request: Any) -> tuple[str, str]:
    """Return the origin, without a user or password, and the path."""
    url = urlsplit(str(request.url))
    host = url.netloc.rpartition("@")[2].lower().removesuffix(_DEFAULT_PORTS.get(url.scheme, ""))
    return f"{url.scheme}://{host}", url.path


def _positions_in(message: Any) -> PositionHeader:
    return PositionHeader.parse(str(message.headers.get(READ_POSITION, "")))


def reads_of(run: RunState) -> "RunReads":
    return _RUNS.get(run) or _RUNS.setdefault(run, RunReads())


class RunReads:
    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.remembered = RememberedReads()
        self._readers: WeakKeyDictionary[object, Reader] = WeakKeyDictionary()
        self._conflicts: dict[str, bool] = {}
        """The resources that a 412 has named since the last success, each with whether it was read since."""

    def step(self) -> StepReads | None:
        step = current_step()
        return step.reads if step and reads_of(step.job.lease.run) is self else None

    def reader(self) -> Reader:
        step = self.step()
        return step.reader if step else self._readers.setdefault(_task_or_thread(), Reader())

    def note_read(self, request: Any, response: Any, rereader: Reader | None) -> None:
        read = _positions_in(response)
        if not read.positions:
            return
        direct, step, rejected = direct_reads(read), self.step(), _REJECTED.get()
        with self.lock:
            self.remembered.note_read(*_location_of(request), response.status_code, read)
            self._conflicts |= dict.fromkeys(direct.keys() & self._conflicts.keys(), True)
            if rereader:
                rereader.renew(direct)
            if step and step.redone_for:
                step.reader.expect(step.redone_for, direct.keys() - step.renewed.get(step.redone_for, {}))

            for target, reads in self.reader().renew(direct).items():
                if step:
                    step.renewed.setdefault(target, {}).update(reads)
            if rejected and rejected[0] is self:
                rejected[1].renew(direct)

    def note_conflict(self, write: PendingWrite, resources: list[str]) -> None:
        """Warn if a new read has not counted, because a retry loop would then never finish."""
        unrenewed = (
            name for name in resources if write.basis.direct.get(name) in (None, *write.basis.general)
        )
        if any(self._conflicts.get(name) for name in unrenewed):
            warn_once(
                "a write got 412 although its run has read the resource again; that read counts only for the "
                "same method and URL, in the same thread or task. If each call is a new task, as with "
                "`asyncio.wait_for`, read and write through one `GuardAuth(lease, rereads=[])`. If the URL "
                "changes, pass the IDs from `resources_to_read` as `rereads`"
            )
        self._conflicts |= dict.fromkeys(resources, False)

    def note_success(self, write: PendingWrite) -> None:
        write.reader.use_up(write.target)
        self._conflicts.clear()

    def has_own_condition(self, request: Any, rereader: Reader | None) -> bool:
        # A request object that is sent again still has the writer that it got here.
        own = request.headers.get(READ_POSITION)
        has_position = own is not None and own != f"writer={(rereader or self.reader()).writer}"
        return has_position or any(name in request.headers for name in _CONDITIONS)

    def may_resend(self, request: Any, rereader: Reader | None) -> bool:
        return self.remembered.knows(_location_of(request)[0]) and not self.has_own_condition(
            request, rereader
        )


class WriteReads:
    """Gives one write its positions, and takes note of its responses."""

    def __init__(self, reads: RunReads, request: Any, rereader: Reader | None) -> None:
        self._reads, self._rereader, self._reader = reads, rereader, rereader or reads.reader()
        self._origin, path = _location_of(request)
        self._write: PendingWrite | None = None
        with reads.lock:
            if reads.has_own_condition(request, rereader):
                reads.remembered.note_own_condition(self._origin)
            else:
                step = running.target if (running := reads.step()) else ""
                self._write = reads.remembered.begin(self._origin, path, self._reader, request.method, step)
        self._set_header(request)

    @property
    def withholds_positions(self) -> bool:
        return bool(self._write and self._write.basis.general and not self._write.sent.general)

    def _set_header(self, request: Any) -> None:
        own = request.headers.get(READ_POSITION)
        if self._write and (text := str(self._write.sent)):
            request.headers[READ_POSITION] = text
        elif isinstance(own, str):
            request.headers[READ_POSITION] = shorten_joined(own)

    def receive(self, request: Any, response: Any) -> bool:
        """Return whether the request has got further positions, and must be resent."""
        reads, received = self._reads, _positions_in(response)
        # Only a guarded write has a writer, so this was a read by POST.
        if received.positions and not received.writer:
            reads.note_read(request, response, self._rereader)
        elif is_success(response):
            is_replay = response.headers.get("Idempotency-Replayed") == "true"
            with reads.lock:
                sent = _positions_in(request)
                reads.remembered.note_written(self._origin, self._reader, sent, received, is_replay)
                if self._write:
                    reads.note_success(self._write)
        elif self._write and response.status_code in (409, 412, 428):
            return self._note_rejection(self._write, request, response)
        return False

    def _note_rejection(self, write: PendingWrite, request: Any, response: Any) -> bool:
        error, resources = field_of(response, "error"), resources_to_read(response)
        with self._reads.lock:
            if error == "stale_version" and not self._rereader:
                _REJECTED.set((self._reads, self._reader))
                self._reads.note_conflict(write, resources)
            must_resend = self._reads.remembered.note_rejection(write, error, resources)
        self._set_header(request)
        return must_resend
