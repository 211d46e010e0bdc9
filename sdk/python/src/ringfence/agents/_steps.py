"""Runs a writing call as a step, and stores and replays its result."""

import json
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from .._dual import block
from .._session import Session
from .._strict import records
from .._strict.call import call_step
from .._strict.context import current_step
from .._strict.job import StrictJob
from .._strict.observer import OBSERVER, setting
from ..errors import (
    AlreadyWritten,
    ApprovalDenied,
    ApprovalPending,
    NoEffect,
    OutcomeUnknown,
    StepError,
    WriteRejected,
)
from . import _texts
from ._calls import Call, Framework, Outcome, digest_of, short_hash, shorten
from ._failures import DENIED, OTHER, PENDING, REFUSED, REFUSING_STATUSES, STALE, Failure
from ._label import Label
from ._ledger import Ledger, Record, read_windows, write_receipt
from ._parts import Incomplete, Parts
from ._requests import Writing
from ._stored import MAX_EXCERPT_BYTES, MISSING, Stored
from ._versions import Versions

MAX_ERROR_BYTES = 4000
MAX_WINDOWS = 1000
MAX_SUBJECTS = 4
_UNWRITTEN = (WriteRejected, OutcomeUnknown, ApprovalPending, ApprovalDenied, Incomplete)


def causes(error: BaseException | None) -> Iterator[BaseException]:
    """Yield an exception and those that it was explicitly raised from."""
    seen = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        error = error.__cause__


def _failure_of(error: Exception, writing: Writing) -> Failure | None:
    failure = writing.failed.failure if writing.failed else None
    for cause in causes(error):
        if isinstance(cause, ApprovalPending | ApprovalDenied):
            kind = PENDING if isinstance(cause, ApprovalPending) else DENIED
            return replace(failure or Failure(status=cause.status), kind=kind)
    return failure


class Steps:
    def __init__(self, job: StrictJob, framework: Framework) -> None:
        self._job, self._framework = job, framework
        self._results: dict[str, Stored] = {}
        """The results of finished calls, by receipt."""

    async def run(
        self,
        session: Session,
        call: Call,
        record: Record | None,
        function: Callable[[], Any],
        guarded: bool,
        versions: Versions,
    ) -> Outcome:
        # A conversation that repeats an open call can have copied arguments that build on an older read.
        pin = (record.label.pin if record and not record.is_stale else ()) or versions.pin()
        job, returned = self._job.lease.job, []
        begin = records.Begin(
            record.step if record else f"{shorten(call.tool, 64)}-{short_hash(call.id, call.digest)}",
            arguments=call.digest,
            tool=records.ToolCall(
                call.tool, call.conversation, str(Label(call.id, pin)), call.summary.arguments
            ),
            reads=read_windows(job, call)[-MAX_WINDOWS:],
            unguarded=not guarded,
        )
        writing = Writing(call.tool, versions, pin)
        parts = Parts(begin, record, writing)

        async def work() -> Stored:
            step = current_step()
            assert step
            step.run_inner = partial(parts.run, step)
            try:
                with setting(OBSERVER, writing):
                    returned.append(await session.io.call(function))
            except AlreadyWritten:
                if not guarded:
                    raise
                returned.append(_texts.NO_RESULT)
            finally:
                await parts.join(session)
            parts.check_complete()
            return Stored("", returned[0], writing.advances, step.is_unconfirmed or parts.is_looked_up)

        run = (lambda: block(work())) if session.blocking else work
        try:
            result = await call_step(
                self._job, session, begin, run, encode=self._encode, no_effect=self.had_no_effect
            )
        except Exception as error:
            if isinstance(error, (StepError, *self._framework.interrupts)):
                raise
            if guarded:
                await self._label_failure(session, call, record, error, writing)
            if text := self._explain(error, writing, returned):
                return Outcome(text, is_error=True)
            raise

        receipt = write_receipt(job, result.entry)
        stored = self._results[receipt] = Stored.parse(result.text)
        is_own = returned and not stored.is_looked_up
        value = returned[0] if is_own else await self._decode(session, stored, result.entry)
        return Outcome(value, [receipt, *stored.advances])

    def _explain(self, error: Exception, writing: Writing, returned: list[Any]) -> str | None:
        """Return the text that the model gets in place of an exception."""
        write, failure = writing.failed, _failure_of(error, writing)
        if returned and not isinstance(error, _UNWRITTEN):
            return None
        if returned and isinstance(error, OutcomeUnknown):
            return _texts.UNCONFIRMED
        if write and write.advice:
            return write.advice

        if verdict := failure and {PENDING: _texts.PENDING, DENIED: _texts.DENIED}.get(failure.kind):
            if returned or (write and not write.is_gateway):
                return verdict
            # A program may catch this exception of its own tool in order to pause.
            if len(error.args) == 1 and isinstance(error.args[0], str):
                error.args = (f"{error.args[0]}\n{verdict}",)

        # If the tool has handled the failure, the framework expects no exception.
        if not returned:
            return None
        start = _texts.incomplete(str(error)) if isinstance(error, Incomplete) else _texts.REJECTED
        return start + self._describe(returned[0], MAX_ERROR_BYTES)

    async def _label_failure(
        self, session: Session, call: Call, earlier: Record | None, error: Exception, writing: Writing
    ) -> None:
        """Store why a call has failed. If the worker stops first, the call is merely open."""
        history = (await self._job.read(session)).history
        record = Ledger(self._job.lease.job, self._job.attempt, history).record_of(call)
        if (
            not (record and record.entry.tool)
            or record.entry.is_finished
            or record.entry.outcome != "not_done"
        ):
            return
        if not (failure := _failure_of(error, writing) or self._unobserved_failure(record, earlier, error)):
            return

        # Beginning the step again clears the cluster's own record of the rejection.
        kind = STALE if record.is_stale and failure.kind == OTHER else failure.kind
        subjects = tuple(dict.fromkeys([*failure.subjects, *sorted(record.subjects)]))[:MAX_SUBJECTS]
        label = replace(record.label, failure=Failure(kind, failure.status, subjects))
        self._job.debug("the call %s has failed (%s, status %s)", record.step, kind, failure.status)
        tool = replace(record.entry.tool, reply=str(label))
        await self._record_open(session, records.Begin(record.step, call.digest, tool=tool))

    def _unobserved_failure(self, record: Record, earlier: Record | None, error: Exception) -> Failure | None:
        """Classify a call that has sent no write through the SDK's adapters."""
        status = record.failure.status
        if status in REFUSING_STATUSES and any(
            each.is_rejected and each.operation for each in record.entries
        ):
            return Failure(REFUSED, status)
        # A write that was throttled, for example, is still owed.
        if earlier and earlier.label.failure and not earlier.is_refused:
            return earlier.label.failure

        has_attempted = record.subjects or record.is_cut_off
        if not has_attempted and any(map(self._framework.rejects_arguments, causes(error))):
            return Failure(REFUSED)
        return None

    async def record_failure(self, session: Session, record: Record) -> None:
        """Add a failed step for the rest of a call. It belongs to no reply, and no call has its digest."""
        tool = records.ToolCall(record.call.tool, record.call.conversation, "#rest", record.call.arguments)
        await self._record_open(
            session, records.Begin(f"{record.step}-rest", digest_of(record.step), tool=tool)
        )

    async def _record_open(self, session: Session, begin: records.Begin) -> None:
        def fail() -> None:
            raise NoEffect

        with suppress(NoEffect):
            await call_step(self._job, session, begin, fail, encode=json.dumps)

    async def replay(self, session: Session, record: Record) -> Outcome:
        stored = await self.stored(session, record)
        return Outcome(await self._decode(session, stored, record.entry), [record.receipt, *stored.advances])

    async def excerpts(self, session: Session, writes: Sequence[Record]) -> dict[str, str]:
        """Return the start of each step's result, or else of the response to its write."""
        excerpts, others = {}, []
        for write in writes:
            if write.entry.is_finished and not (stored := await self.stored(session, write)).is_looked_up:
                excerpts[write.step] = stored.excerpt
            else:
                others.append(write)

        responses = await self._job.responses(session, [each.entry for each in others])
        for write in others:
            if response := responses.get(write.entry.number):
                excerpts[write.step] = shorten(response.text, MAX_EXCERPT_BYTES)
        return excerpts

    async def stored(self, session: Session, record: Record) -> Stored:
        def refuse() -> None:
            raise StepError(f"the finished step {record.step!r} was not replayed; retry the job")

        if record.receipt not in self._results:
            begin = records.Begin(record.step, arguments=record.entry.arguments or "", tool=record.entry.tool)
            result = await call_step(self._job, session, begin, refuse, encode=json.dumps)
            self._results[record.receipt] = Stored.parse(result.text)
        return self._results[record.receipt]

    def had_no_effect(self, error: BaseException) -> bool:
        is_interrupt = isinstance(error, self._framework.interrupts)
        return is_interrupt or any(isinstance(each, NoEffect) for each in causes(error))

    def _describe(self, value: Any, limit_bytes: int) -> str:
        with suppress(Exception):
            text = self._framework.describe(value)
            # A truncation could hide a credential from the check, so the check reads further.
            if not self._job.result_problem(shorten(text, limit_bytes + 8192)):
                return shorten(text, limit_bytes)
        return ""

    def _encode(self, result: Stored) -> str:
        """Never fails, because a step without a stored result could run again."""
        stored = replace(result, value=MISSING)
        # The tool's own text would make the model repeat a write that is done.
        if result.is_looked_up:
            return str(stored)

        stored = replace(stored, excerpt=self._describe(result.value, MAX_EXCERPT_BYTES))
        with suppress(Exception):
            text = str(replace(stored, value=self._framework.encode(result.value)))
            if not self._job.result_problem(text):
                return text
        return str(stored)

    async def _decode(self, session: Session, stored: Stored, entry: records.Entry) -> Any:
        if stored.is_looked_up:
            response = (await self._job.responses(session, [entry])).get(entry.number)
            text = shorten(response.text, MAX_ERROR_BYTES) if response else ""
            return f"{_texts.LOOKED_UP} The service responded: {text}" if text else _texts.LOOKED_UP
        if stored.value is not MISSING:
            return self._framework.decode(stored.value)
        if stored.excerpt:
            return f"{_texts.NO_RESULT} The result began with: {stored.excerpt}"
        return _texts.NO_RESULT
