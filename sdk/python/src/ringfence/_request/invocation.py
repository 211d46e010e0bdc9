"""One call of a function of `retry_on_conflict`: its reads, and the outcome of its one write."""

import secrets
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, NoReturn

from .._lease.invocation_context import CURRENT_INVOCATION, current_invocation, refuse_mistake
from .._lease.lease import LeaseState
from .._lease.run import RunState
from .._lease.step_context import current_step
from ..errors import Error, OutcomeUnknown
from .invocation_reads import Draft, Finality, InvocationReads
from .relay import tick
from .remembered import Reader
from .responses import code_of
from .verdict import Verdict, verdict_of

CALL = "Ringfence-Call"
THREAD_ADVICE = (
    "a thread needs the function's context, so start it with `asyncio.to_thread(send)` or "
    "`Thread(target=contextvars.copy_context().run, args=[send])`"
)


@dataclass(eq=False)
class InvokedWrite:
    invocation: "Invocation"
    method: str
    origin: str
    path: str
    is_gateway: bool
    finality: Finality | None = None
    key: str = ""
    is_in_progress: Callable[[], bool] = lambda: True
    is_sent: bool = False
    is_lost: bool = False
    """Whether a send has got no response, and may still arrive."""
    resends: int = 0
    response: Any = None
    """The response to the latest copy."""

    def __str__(self) -> str:
        return f"{self.method} {self.path}"

    @property
    def lacks_response(self) -> bool:
        response = self.response
        return self.is_sent and (response is None or code_of(response) == "operation_in_progress")

    @property
    def verdict(self) -> Verdict:
        if self.response is None:
            return Verdict("unknown", "open", binds_key=self.is_lost)
        return verdict_of(self.response, "lost" if self.is_lost else "none")

    @property
    def is_stale(self) -> bool:
        return self.is_conflict and code_of(self.response) != "busy"

    @property
    def is_rejected(self) -> bool:
        return self.verdict.evidence in ("rejected", "spent")

    @property
    def is_conflict(self) -> bool:
        return self.verdict.is_conflict

    def unknown(self) -> OutcomeUnknown:
        if step := current_step():
            return step.unknown(str(self))
        error = OutcomeUnknown(
            f"{self} may have taken effect, so `retry_on_conflict` does not call its function again; check "
            f"the target, or send the same request with the Idempotency-Key {self.key}"
        )
        error.key = self.key or None
        return error


class Invocation:
    def __init__(
        self, lease: LeaseState, reader: Reader, drafts: Sequence[Draft] | None, lost: InvokedWrite | None
    ) -> None:
        """`drafts` is `None` if the step has declared that it uses none."""
        self.lease, self.drafts = lease, drafts
        self.reader = reader
        """The calling task, whose reads the write outdates."""
        self.lost = lost
        """An earlier write of this call, of which a send may still arrive."""
        self.writer = secrets.token_hex(16)
        self.began, self.thread = tick(), threading.get_ident()
        self.reads = InvocationReads()
        self.has_read = False
        self.is_running = True
        self.writes: list[InvokedWrite] = []
        self.stray_refusal: Error | None = None
        """The error of a write from a thread without the context, which may not reach the function."""
        self._lock = threading.Lock()

    @property
    def call_header(self) -> str:
        return self.writer + ("; drafts=unused" if self.drafts is None else "")

    def admit(self, method: str, origin: str, path: str, is_gateway: bool) -> InvokedWrite:
        """Let a request be the one write, or raise why it cannot be."""
        write = InvokedWrite(self, method, origin, path, is_gateway)
        with self._lock:
            # Only the gateway knows whether a POST is a read. In a step, it rejects a second write itself.
            for earlier in [] if is_gateway and current_step() else self.writes:
                if earlier.is_in_progress() or (earlier.is_sent and not earlier.is_rejected):
                    refuse_mistake(
                        f"{write} was not sent, because this function of `retry_on_conflict` has already "
                        f"sent {earlier}, which its next call would repeat; give each write a call of its own"
                    )
            self.lost = self.lost_write()
            # A key excludes the lost send only in the same database.
            if self.lost and self.lost.origin != origin:
                raise self.lost.unknown()
            self.writes.append(write)
        return write

    def lost_write(self) -> InvokedWrite | None:
        """Return the write whose key all later ones need.

        A 412 shows that no send has committed. But a handler that chooses its rows, such as the next free
        seat, can choose others for a send that is still on its way. Under one key, only one takes effect.
        """
        lost = self.lost
        for write in self.writes:
            verdict = write.verdict
            lost = None if verdict.is_stored else lost or (write if verdict.binds_key else None)
        return lost

    def note_read_by_post(self, write: InvokedWrite | None) -> None:
        with self._lock:
            self.has_read = True
            if write in self.writes:
                self.writes.remove(write)


def reading_invocation(run: RunState, creator: Invocation | None) -> Invocation | None:
    """Return the invocation of a read. `creator` is the one that has made the request's `auth=`."""
    invocation = current_invocation() or creator
    return invocation if invocation and invocation.is_running and invocation.lease.run is run else None


def writing_invocation(run: RunState, creator: Invocation | None) -> Invocation | None:
    """Return the invocation of a write, or raise if the write would escape one."""
    invocation = CURRENT_INVOCATION.get()
    if invocation and not invocation.is_running:
        refuse_late_write()
    if invocation and invocation.lease.run is not run:
        refuse_mistake(
            "a write of another run was not sent, because `retry_on_conflict` could repeat it; use the "
            "lease whose method has called the function"
        )
    if not invocation and creator and creator.is_running:
        try:
            refuse_mistake(f"a write inside `retry_on_conflict` was not sent, because {THREAD_ADVICE}")
        except Error as error:
            creator.stray_refusal = error
            raise
    return invocation


def refuse_late_write() -> NoReturn:
    refuse_mistake(
        "a write was not sent, because its function of `retry_on_conflict` has ended; let the function wait "
        "for the write, or start the task outside it"
    )
