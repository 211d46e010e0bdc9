"""Connects the requests of httpx and requests to the remembered reads of their run."""

import asyncio
import sys
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from typing import Any
from urllib.parse import urlsplit
from weakref import WeakKeyDictionary

from .._lease.run import RunState
from .._lease.step_context import current_step
from ..errors import InvalidRequest
from .actions import Event
from .bodies import body_digest
from .header_budget import fit_headers, refuse_excess_reads
from .invocation import Invocation, InvokedWrite
from .position_header import PositionHeader, shorten_joined
from .relay import Relay, tick
from .remembered import (
    ALL_WRITES,
    COMPARED_METHODS,
    PendingWrite,
    Reader,
    Refreshes,
    RememberedReads,
    direct_reads,
    url_of,
)
from .responses import (
    READ_POSITION,
    changes_in,
    extend_detail,
    field_of,
    is_replay,
    is_success,
    resources_to_read,
)

_OWN_CONDITIONS = (READ_POSITION, "If-Match", "If-None-Match", "Ringfence-If-Version")
_DEFAULT_PORTS = {"http": ":80", "https": ":443"}
_RUNS: WeakKeyDictionary[RunState, "RunReads"] = WeakKeyDictionary()
# A task can leave the reads after its 412 to child tasks, which inherit this.
_REJECTED: ContextVar[tuple["RunReads", Reader] | None] = ContextVar("ringfence_rejected", default=None)
_USE_RETRY = "make the reads and the write in a function, and pass that to `lease.retry_on_conflict`"
_UNCOUNTED_READ = (
    "the run has read the resource again, but that cannot resolve this conflict, because it counts only for "
    f"the same method and URL, and not for another task; {_USE_RETRY}, or give each task one "
    "`GuardAuth(lease, rereads=[])` for all its calls"
)
_INDIRECT_READ = (
    "the run has read again, but a list, a search or a query cannot resolve this conflict, unless it is in a "
    f"function that is retried as a whole; {_USE_RETRY}"
)


@dataclass
class StepReads:
    """The reads of a running step, which count for the thread or task that has called it."""

    reader: Reader
    target: str
    redone_for: str | None = None
    """If the step runs again because of a 412, all of its direct reads are refreshes for this target."""
    refreshed: Refreshes = field(default_factory=dict)
    read_urls: list[str] = field(default_factory=list)
    """The URLs that it has read after a write below them."""
    changes: list[Event] = field(default_factory=list)
    """The resources that its writes have changed, and its reads of changed ones."""


@dataclass
class Flight:
    is_in_progress: Callable[[], bool] = lambda: False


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


def location_of(text: object) -> tuple[str, str]:
    """Return a URL's origin, without a user or password, and its path."""
    url = urlsplit(str(text))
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
        self.relay = Relay()
        self._writes: WeakKeyDictionary[Reader, dict[str, Flight]] = WeakKeyDictionary()
        self._readers: WeakKeyDictionary[object, Reader] = WeakKeyDictionary()
        self._conflicts: dict[str, bool] = {}
        """The resources that a 412 has named since the last success, each with whether it was read since."""
        self._has_indirect_read = False
        """Whether a read since the last 412 has shown no resource directly."""
        self.invocations: set[Invocation] = set()
        """The running functions of `retry_on_conflict`."""
        self.unjoined_writes = 0
        """The number of writes outside those functions from an `auth=` with a function for `read`."""

    def step(self) -> StepReads | None:
        step = current_step()
        return step.reads if step and reads_of(step.job.lease.run) is self else None

    def reader(self) -> Reader:
        step = self.step()
        return step.reader if step else self._readers.setdefault(_task_or_thread(), Reader())

    def is_first_request(self) -> bool:
        return not self.step() and _task_or_thread() not in self._readers

    def note_read(
        self, response: Any, rereader: Reader | None, began: int, invocation: Invocation | None = None
    ) -> None:
        read = _positions_in(response)
        if invocation:
            invocation.has_read = True
        if not read.positions:
            return
        direct, step, rejected = direct_reads(read), self.step(), _REJECTED.get()
        location = location_of(response.request.url)
        with self.lock:
            self.remembered.note_read(*location, read)
            if invocation:
                invocation.reads.note(read, began, tick())
                return

            # A thread that such a function has started without its context looks like any other.
            for each in self.invocations:
                if each.began < began and each.thread != threading.get_ident():
                    each.reads.note(read, began, tick(), is_own=False)

            self._has_indirect_read |= not direct
            self._conflicts |= dict.fromkeys(direct.keys() & self._conflicts.keys(), True)
            if step and step.redone_for:
                step.reader.expect(step.redone_for, direct.keys() - step.refreshed.get(step.redone_for, {}))

            parent = rejected[1] if rejected and rejected[0] is self else None
            for reader in dict.fromkeys(filter(None, (self.reader(), parent, rereader))):
                was_outdated, refreshes = reader.actions.note_read(url_of(*location)), reader.refresh(direct)
                events = reader.actions.note_shown(url_of(*location), direct)
                if step and reader is step.reader:
                    step.changes += events
                    step.read_urls += [url_of(*location)] if was_outdated else []
                    for target, reads in refreshes.items():
                        step.refreshed.setdefault(target, {}).update(reads)
                # This task retries its own write, so the read is not for a later one.
                for target in refreshes:
                    self.relay.reader.use_up(target)
            self.relay.note_read(direct, began)

    def note_conflict(self, write: PendingWrite, resources: list[str]) -> str | None:
        """Return the remedy if a new read has not counted, so that a retry loop would never finish."""
        unrefreshed = (
            name for name in resources if write.sent.direct.get(name) in (None, *write.sent.general)
        )
        recurring = [self._conflicts[name] for name in unrefreshed if name in self._conflicts]
        has_indirect_read, self._has_indirect_read = self._has_indirect_read, False
        self._conflicts |= dict.fromkeys(resources, False)
        if any(recurring):
            return _UNCOUNTED_READ
        return _INDIRECT_READ if recurring and has_indirect_read else None

    def note_own_write(self, origin: str, reader: Reader, received: PositionHeader) -> None:
        # Two tasks with one ID would not conflict with each other.
        is_taken = any(
            each.writer == received.writer for each in self._readers.values() if each is not reader
        )
        self.remembered.note_own_write(origin, reader, replace(received, writer="") if is_taken else received)

    def note_success(self, write: PendingWrite, received: PositionHeader, is_replay: bool) -> None:
        self.remembered.note_success(write, received, is_replay)
        self.relay.reader.use_up(write.target)
        self._conflicts.clear()

    def reserve(self, rereader: Reader, method: str, origin: str, path: str, flight: Flight) -> None:
        """The writes of one task do not conflict, so two at once would overwrite each other."""
        url = url_of(origin, path)
        # Any other POST is a create or an action.
        if method == "POST" and not self.remembered.resource_at(url):
            return

        writes = {at: each for at, each in self._writes.get(rereader, {}).items() if each.is_in_progress()}
        if url in writes:
            raise InvalidRequest(
                f"{method} {path} was not sent, because a `GuardAuth` with `rereads` is one task, and it is "
                "already writing that URL; give each task its own"
            )
        self._writes[rereader] = writes | {url: flight}

    def gives_positions(self, request: Any) -> bool:
        """Return whether a write gets positions, for which its body must be repeatable."""
        return self.remembered.knows(location_of(request.url)[0]) and not has_own_condition(request)


def has_own_condition(request: Any) -> bool:
    return any(name in request.headers for name in _OWN_CONDITIONS)


class WriteReads:
    """Gives one write its positions, and takes note of its responses."""

    def __init__(
        self,
        reads: RunReads,
        request: Any,
        rereader: Reader | None,
        has_kept_body: bool,
        invocation: Invocation | None = None,
        invoked: InvokedWrite | None = None,
    ) -> None:
        self._reads, self._rereader, self._began = reads, rereader, tick()
        self._invocation, self._invoked = invocation, invoked
        self._is_separate_writer = False
        """Whether the write's ID must not become that of its task."""
        self._origin, path = location_of(request.url)
        self._url, self._is_put = url_of(self._origin, path), request.method == "PUT"
        self._write: PendingWrite | None = None
        self.flight = Flight()
        is_compared = request.method in COMPARED_METHODS and has_kept_body and not invocation
        digest = f"{urlsplit(str(request.url)).query} {body_digest(request)}" if is_compared else ""

        with reads.lock:
            self._is_relayed = not rereader and reads.is_first_request()
            self._reader = rereader or (invocation.reader if invocation else reads.reader())
            if invocation:
                self._add_invocation_positions(request, invocation)
            if invocation or has_own_condition(request):
                self._reader.actions.note_write(self._url)
            else:
                if rereader:
                    reads.reserve(rereader, request.method, self._origin, path, self.flight)
                target, step = f"{request.method} {self._origin}{path}", reads.step()
                own = reads.remembered.resource_at(self._url)
                self._write = reads.remembered.begin(
                    self._origin,
                    path,
                    self._reader,
                    request.method,
                    digest,
                    step.target if step else "",
                    reads.relay.lender(target, own) if self._is_relayed else None,
                )
                self._is_separate_writer = self._write.is_new_writer
        self._set_header(request)

    def _add_invocation_positions(self, request: Any, invocation: Invocation) -> None:
        service = self._reads.remembered.oldest_at(self._origin)
        # After a first creation, the task has no older read with which it could undo the write.
        self._is_separate_writer = bool(service)
        if has_own_condition(request):
            return

        header, finality = invocation.reads.header(service, invocation.drafts or [], invocation.writer)
        if self._invoked:
            self._invoked.finality = finality
        if header.is_checked and not header.has_room_for_reads:
            refuse_excess_reads()
        if text := str(header):
            request.headers[READ_POSITION] = text

    def _set_header(self, request: Any) -> None:
        own = request.headers.get(READ_POSITION)
        if self._write and (text := str(self._write.sent)):
            request.headers[READ_POSITION] = text
        elif isinstance(own, str):
            request.headers[READ_POSITION] = shorten_joined(own)
        fit_headers(request.headers)

    def receive(self, request: Any, response: Any) -> bool:
        """Return whether the request has got further positions, and must be resent."""
        reads, received = self._reads, _positions_in(response)
        # Only a guarded write has a writer, so this was a read by POST.
        if received.positions and not received.writer:
            reads.note_read(response, self._rereader, self._began, self._invocation)
            if self._invocation:
                self._invocation.note_read_by_post(self._invoked)
        elif is_success(response):
            was_replayed = is_replay(response)
            with reads.lock:
                reads.relay.note_write(
                    filter(None, [response.headers.get("Ringfence-Resource")]), self._began
                )
                if self._write:
                    reads.note_success(self._write, received, was_replayed)
                else:
                    sent, is_anothers = _positions_in(request), was_replayed or self._is_separate_writer
                    reads.remembered.note_written(self._origin, self._reader, sent, received, is_anothers)
                self.note_changes(response, is_save=self._is_put and not (was_replayed or self._invocation))
        elif self._write and response.status_code in (412, 428):
            return self._note_rejection(self._write, request, response)
        return False

    def note_own_write(self, response: Any) -> None:
        """Take note of the stored response to an earlier send of this very write."""
        received = _positions_in(response)
        with self._reads.lock:
            if self._is_separate_writer:
                received = replace(received, writer="")
            self._reads.note_own_write(self._origin, self._reader, received)

    def note_changes(self, response: Any, is_save: bool = False) -> None:
        """Take note of the resources that the write has changed, from its response or a stored one."""
        with self._reads.lock:
            events = self._reader.actions.note_changes(self._url, *changes_in(response), is_save)
            if (step := self._reads.step()) and step.reader is self._reader:
                step.changes += events

    def _note_rejection(self, write: PendingWrite, request: Any, response: Any) -> bool:
        reads, error, resources = self._reads, field_of(response, "error"), resources_to_read(response)
        with reads.lock:
            if error == "stale_version":
                self._note_conflict(write, resources, response)
            must_resend = reads.remembered.note_rejection(write, error, resources)
        self._set_header(request)
        return must_resend

    def _note_conflict(self, write: PendingWrite, resources: list[str], response: Any) -> None:
        reads = self._reads
        reads.relay.note_write(resources, self._began)
        if self._is_relayed:
            reads.relay.reader.expect(write.target, resources)
        if not self._rereader:
            _REJECTED.set((reads, self._reader))

        # With `rereads`, the program has said which reads count.
        remedy = reads.note_conflict(write, resources)
        is_explained = field_of(response, "same_body") or (self._rereader and remedy == _UNCOUNTED_READ)
        if remedy and not is_explained:
            extend_detail(response, remedy)
