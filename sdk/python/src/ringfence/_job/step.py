"""The one write of a running step, and what its requests have shown so far."""

import hashlib
import re
import threading
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any

from .._keys.route import UNGUARDED, Part, Route
from .._lease.step_context import unnamed
from .._request.changes import describe_changes
from .._request.reads import StepReads
from .._request.responses import READ_POSITION
from .._transport.session import Session
from ..errors import Error, OutcomeUnknown, StepError, WriteRejected
from .job import HeldJob
from .observer import StepRunner
from .records import Entry, Finding, Write

# Stands for the entry of a step whose `begin` is deferred, until the first response of the cluster.
UNRECORDED = Entry(number=0, key="", outcome="not_done")
_MAX_CONDITION_BYTES = 256


@dataclass(eq=False)
class Send:
    """A request, or a run-once call, that has not been confirmed."""

    target: str
    has_earlier_send: bool
    is_in_flight: Callable[[], bool] = lambda: True
    is_rejected: bool = False
    response: Any = None
    stale_condition: str | None = None
    """The version and the positions that the request required, if it was rejected as stale."""
    error: Error | None = None
    """The reason that the request did not get the approval that it needs."""

    @property
    def may_take_effect(self) -> bool:
        return self.has_earlier_send or not self.is_rejected

    def stop(self) -> None:
        self.is_in_flight = lambda: False


def stale_condition(request: Any, response: Any, is_invoked: bool = False) -> str | None:
    if response.status_code != 412 and response.headers.get("Ringfence-Error") != "stale_version":
        return None
    condition = str(request.headers.get("If-Match") or request.headers.get("Ringfence-If-Version", ""))
    condition += str(request.headers.get(READ_POSITION, ""))
    if is_invoked:
        # Each invocation's new ID would keep the cluster from seeing that every attempt is rejected alike.
        condition = re.sub(r",writer=\w+$", "", condition)
    is_short = len(condition.encode()) <= _MAX_CONDITION_BYTES
    return condition if is_short else hashlib.sha256(condition.encode()).hexdigest()


class Step:
    def __init__(self, job: HeldJob, name: str, entry: Entry) -> None:
        self.job, self.name, self.entry = job, name, entry
        self.is_running = True
        self.has_made_request = False
        self.has_written = False
        self.uses_drafts = True
        self._has_withdrawn_write = False
        self.refusal: Error | None = None
        self.sends: dict[Hashable, Send] = {}
        """The latest send of each request, in the order of sending."""
        self.finding: Finding | None = None
        """An outcome that the cluster does not have yet. The end of the step reports it."""
        self.run_inner: StepRunner | None = None
        """Set by a tool call, whose function can have steps of its own."""
        self.reads: StepReads | None = None
        """Missing in a tool call, whose conversation has its own positions."""
        self._lock = threading.Lock()

    @property
    def latest(self) -> Send | None:
        return next(reversed(self.sends.copy().values()), None)

    @property
    def is_unconfirmed(self) -> bool:
        # An unguarded tool is unknown without a target, until its own return confirms it.
        is_unknown = self.entry.outcome == "unknown" and self.entry.target
        has_sends = self.sends and not self._has_withdrawn_write
        return not self.has_written and bool(has_sends or self.refusal or is_unknown)

    def admit(self, target: str, identity: Hashable) -> Send:
        """Let a request be the step's write, or raise why it cannot be."""
        with self._lock:
            if not self.is_running:
                raise unnamed(f"the step {self.name!r} has ended, so this write was not sent")
            sends = list(self.sends.values())
            if self.has_written or any(each.is_in_flight() for each in sends):
                how = ' inside the tool, as in `lease.step("mail", send_mail, id)`' if self.run_inner else ""
                raise StepError(
                    f"the step {self.name!r} has already made a write, so {target} was not sent; give each "
                    f"write a step of its own{how}"
                )
            for send in sends:
                if send.may_take_effect and send.target != target:
                    raise self.unknown(f"{target} was not sent, because {send.target}")

            self._has_withdrawn_write = False
            earlier = self.sends.pop(identity, None)
            send = self.sends[identity] = Send(target, bool(earlier and earlier.may_take_effect))
            return send

    async def report(self, session: Session) -> None:
        if self.finding:
            await self.job.report(session, [self.finding])
            self.finding = None

    async def withdraw_write(self, session: Session) -> None:
        """Let the step finish without its rejected write, unless a send of that can still take effect."""
        if self.sends:
            self._has_withdrawn_write = (await self.settle(session)).is_unwritten

    async def note_failure(self, session: Session) -> None:
        """Record where a write of unknown outcome has gone, while this attempt still has its credential."""
        send = self.latest
        if send and not (self.has_written or self.finding or send.is_rejected or send.is_in_flight()):
            self.entry = await self.job.correct_route(session, self.entry)

    async def settle(self, session: Session) -> Entry:
        """Return the step's entry after a comparison with its target."""
        if self.entry is UNRECORDED:
            await self.announce(session)
        await self.report(session)
        [self.entry] = (await self.job.settle(session, only=self.entry.number)).history
        return self.entry

    async def announce(
        self, session: Session, key: str | None = None, target: str | None = None, route: Route | None = None
    ) -> None:
        await self.report(session)
        target = self.entry.target_to_record(target)
        self.entry = await self.job.announce(session, Write(self.name, key, target=target, route=route))

    async def record_unguarded(self, session: Session, finding: Finding) -> None:
        """Record at once a success of which the service keeps no record, so that no retry sends it again."""
        entry, self.finding = self.entry, finding
        route = (entry.route or Route()).with_withheld(Part(UNGUARDED, ""))
        write = Write(self.name, target=entry.target_to_record(entry.target), route=route)
        # A failure here must not look like a failed write. The step's end then reports the finding.
        with suppress(Error):
            # The cluster accepts another route only until it has the finding.
            self.entry = await self.job.announce(session, write)
            await self.job.report(session, [finding])

    @contextmanager
    def run_once_call(self, slot: str) -> Iterator[None]:
        self.has_made_request = True
        send = self.admit(f"the run-once call {slot!r}", slot)
        try:
            yield
            self.has_written = True
        finally:
            # The cluster follows the operation, and overrules this if the function may have had an effect.
            send.is_rejected = True
            send.stop()

    def note_run_once_rejection(self, response: Any) -> None:
        if send := self.latest:
            send.response, send.stale_condition = response, stale_condition(response.request, response)

    def unknown(self, subject: str = "the write") -> OutcomeUnknown:
        return self.job.unknown(self.entry, f"{subject} of the step {self.name!r}")

    def unconfirmed_error(self) -> Error:
        """Return the error for a function that has returned although its write is not done."""
        send, entry = self.latest, self.entry
        if entry.is_rejected and entry.outcome == "done":
            message = f"the step {self.name!r} has already made a write, so a different one was not sent"
            return WriteRejected(
                f"{message}; give each write a step of its own, and keep it the same in a retry"
            )
        is_rejected = send.is_rejected if send else entry.is_rejected
        if not (is_rejected and entry.outcome in ("not_done", "lost")):
            return self.refusal or self.unknown()
        if send and send.error:
            return send.error

        response, target = (send.response, send.target) if send else (None, entry.target or "its write")
        status = getattr(response, "status_code", None) if send else entry.status
        problem = f"was rejected with the status {status}" if status else "had no effect"
        changes = describe_changes(response)
        error = WriteRejected(
            f"the step {self.name!r} is not finished, because {target} {problem}; call the step again, "
            f"or catch WriteRejected around it if the job can do without the write{changes and '.'}{changes}",
            problem={"status": status},
        )
        error.response = response
        return error
