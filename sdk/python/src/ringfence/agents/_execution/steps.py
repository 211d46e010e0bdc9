"""Runs a writing call as a step, and stores and replays its result."""

import json
import secrets
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from ..._common.dual import block
from ..._job import records
from ..._job.call import call_step
from ..._job.job import HeldJob
from ..._job.observer import OBSERVER, setting
from ..._lease.step_context import current_step
from ..._request.position_header import PositionHeader
from ..._transport.session import Session
from ...errors import (
    AlreadyWritten,
    ApprovalDenied,
    ApprovalPending,
    Error,
    NoEffect,
    OutcomeUnknown,
    StepError,
    WriteRejected,
)
from .._checks.write_positions import WritePositions, relevant_requests
from .._common.calls import Call, Framework, Outcome, Refused, causes, digest_of, short_hash, shorten
from .._common.failures import (
    DENIED,
    FORBIDDEN,
    OTHER,
    PENDING,
    REFUSED,
    REFUSING_STATUSES,
    REJECTED,
    STALE,
    Failure,
    is_outage,
)
from .._common.stored import MAX_EXCERPT_BYTES, MISSING, Stored
from .._conversation.positions import Positions
from .._conversation.versions import Versions, subjects_at
from .._history.label import Label
from .._history.ledger import Ledger, Record, read_windows, write_receipt
from . import texts as _texts
from .approvals import operations_by_step, rows_of
from .lost_responses import ToolRun
from .parts import Incomplete, Parts
from .requests import RESOURCE, Writing

MAX_ERROR_BYTES = 4000
MAX_WINDOWS = 1000
MAX_SUBJECTS = 4
_UNWRITTEN = (WriteRejected, OutcomeUnknown, ApprovalPending, ApprovalDenied, Incomplete)


def _refusal_in(error: Exception) -> Refused | None:
    return next((each for each in causes(error) if isinstance(each, Refused)), None)


def _failure_of(error: Exception, writing: Writing) -> Failure | None:
    failure = writing.failed.failure if writing.failed else None
    if failure and failure.kind in (OTHER, REJECTED, FORBIDDEN) and _refusal_in(error):
        is_rejected = failure.status and not is_outage(failure.status)
        return replace(failure, kind=REFUSED) if is_rejected else failure
    for cause in causes(error):
        if isinstance(cause, ApprovalPending | ApprovalDenied):
            kind = PENDING if isinstance(cause, ApprovalPending) else DENIED
            return replace(failure or Failure(status=cause.status), kind=kind)
    return failure


class Steps:
    def __init__(
        self, job: HeldJob, framework: Framework, no_effect: tuple[type[BaseException], ...]
    ) -> None:
        self._job, self._framework, self._no_effect = job, framework, no_effect
        self._results: dict[str, Stored] = {}
        """The results of finished calls, by receipt."""
        self._secret = secrets.token_hex(16)

    def writing(
        self, call: Call, record: Record | None, versions: Versions, positions: WritePositions
    ) -> Writing:
        # A conversation that repeats an open call can have copied arguments that build on an older read.
        pin = (record.label.pin if record and not record.is_conflict else ()) or versions.pin()
        return Writing(call.tool, versions, pin, positions)

    async def positions(
        self, session: Session, ledger: Ledger, call: Call, seen: Positions
    ) -> WritePositions:
        operations = await operations_by_step(self._job, session, relevant_requests(ledger, call, seen))
        texts = {step: each.get("read_positions") for step, each in operations.items()}
        requested = {step: PositionHeader.parse(text) for step, text in texts.items() if text}
        return WritePositions.of(ledger, call, seen, requested, self._secret)

    async def run(
        self,
        session: Session,
        call: Call,
        record: Record | None,
        function: Callable[[], Any],
        guarded: bool,
        writing: Writing,
        failure: Failure | None = None,
    ) -> Outcome:
        job = self._job.lease.job
        begin = records.Begin(
            record.step if record else f"{shorten(call.tool, 64)}-{short_hash(call.id, call.digest)}",
            arguments=call.digest,
            tool=records.ToolCall(
                call.tool,
                call.conversation,
                str(Label(call.id, writing.pin, failure, positions=writing.positions.pin)),
                call.summary.arguments,
            ),
            reads=read_windows(job, call)[-MAX_WINDOWS:],
            unguarded=not guarded,
        )
        writing.is_guarded = guarded
        parts, tool = Parts(begin, record, writing), ToolRun(session, writing, function)

        async def work() -> Stored:
            step = current_step()
            assert step
            step.run_inner = partial(parts.run, step)
            try:
                with setting(OBSERVER, writing):
                    await tool.run(step)
            except AlreadyWritten as error:
                if not guarded:
                    raise
                if writing.latest and error.response:
                    writing.latest.note_changes(error.response)
                tool.value = _texts.NO_RESULT
            finally:
                await parts.join(session)
            parts.check_complete()

            is_lost = tool.is_lost or parts.is_looked_up
            resource = (writing.latest and writing.latest.resource) or ""
            return Stored("", tool.value, writing.advances, is_lost, writing.written, resource)

        run = (lambda: block(work())) if session.blocking else work
        no_effect = partial(self.had_no_effect, guarded=guarded)
        try:
            result = await call_step(self._job, session, begin, run, encode=self._encode, no_effect=no_effect)
        except Exception as error:
            if isinstance(error, (StepError, *self._framework.interrupts)):
                raise
            refusal = _refusal_in(error)
            if guarded or refusal:
                is_refused = await self._label_failure(session, call, record, error, writing)
                if refusal and is_refused:
                    return Outcome(f"{_texts.REFUSED}{refusal}", is_error=True)
                if is_refused and writing.failed and (reason := writing.failed.reason):
                    return Outcome(_texts.FORBIDDEN + shorten(reason, MAX_ERROR_BYTES), is_error=True)
            verdict = await self._verdict(session, call, _failure_of(error, writing))
            if text := self._explain(error, writing, tool.value, verdict):
                return Outcome(text, is_error=True)
            raise

        receipt = write_receipt(job, result.entry)
        stored = self._results[receipt] = Stored.parse(result.text)
        is_own = tool.value is not MISSING and not stored.is_looked_up
        value = tool.value if is_own else await self._decode(session, stored, result.entry)
        return Outcome(value, [receipt, *stored.advances])

    async def _verdict(self, session: Session, call: Call, failure: Failure | None) -> str | None:
        """Return the text for a call that awaits approval, or was denied."""
        if not failure or failure.kind not in (PENDING, DENIED):
            return None
        if failure.kind == PENDING:
            return _texts.PENDING

        # Only the approval has the whole reason. If it cannot be read, the model must still get the denial.
        with suppress(Error):
            if record := await self._read_record(session, call):
                [row] = await rows_of(self._job, session, [record])
                return _texts.denied(row.reason)
        return _texts.DENIED

    async def _read_record(self, session: Session, call: Call) -> Record | None:
        history = (await self._job.read(session)).history
        return Ledger(self._job.lease.job, self._job.attempt, history).record_of(call)

    def _explain(self, error: Exception, writing: Writing, value: Any, verdict: str | None) -> str | None:
        """Return the text that the model gets in place of an exception."""
        write, returned = writing.failed, value is not MISSING
        if returned and not isinstance(error, _UNWRITTEN):
            return None
        if returned and isinstance(error, OutcomeUnknown):
            return _texts.UNCONFIRMED
        if write and write.advice:
            return write.advice

        if verdict:
            if returned or (write and not write.is_gateway):
                return verdict
            # A program may catch this exception of its own tool in order to pause.
            if len(error.args) == 1 and isinstance(error.args[0], str):
                error.args = (f"{error.args[0]}\n{verdict}",)

        # If the tool has handled the failure, the framework expects no exception.
        if not returned:
            return None
        start = _texts.incomplete(str(error)) if isinstance(error, Incomplete) else _texts.REJECTED
        return start + self._describe(value, MAX_ERROR_BYTES)

    async def _label_failure(
        self, session: Session, call: Call, earlier: Record | None, error: Exception, writing: Writing
    ) -> bool:
        """Store why a call has failed, and return whether it was refused without any effect.

        If the worker stops first, the call is merely open.
        """
        record = await self._read_record(session, call)
        if (
            not (record and record.entry.tool)
            or record.entry.is_finished
            or record.entry.outcome != "not_done"
        ):
            return False
        failure = _failure_of(error, writing) or self._unobserved_failure(record, earlier, error, writing)
        if not failure:
            return False

        # Beginning the step again clears the cluster's own record of the rejection.
        kind = STALE if record.is_stale and failure.kind in (OTHER, REJECTED) else failure.kind
        subjects = tuple(dict.fromkeys([*failure.subjects, *sorted(record.subjects)]))[:MAX_SUBJECTS]
        to_read = failure.to_read or await self._reads_before_asking(session, record, writing)
        label = replace(record.label, failure=Failure(kind, failure.status, subjects, to_read))
        self._job.debug("the call %s has failed (%s, status %s)", record.step, kind, failure.status)
        tool = replace(record.entry.tool, reply=str(label))
        await self._record_open(session, records.Begin(record.step, call.digest, tool=tool))
        return kind in (REFUSED, FORBIDDEN) and not record.has_written

    async def _reads_before_asking(
        self, session: Session, record: Record, writing: Writing
    ) -> tuple[str, ...]:
        if not ((write := writing.failed) and write.conflict):
            return ()
        operation = (await operations_by_step(self._job, session, [record])).get(write.step, {})
        # With a summary, the guard checks the whole write before it asks, and shows the present data.
        if not operation.get("approval") or operation.get("summary"):
            return ()
        return write.reads_before_asking(operation["resource"])

    def _unobserved_failure(
        self, record: Record, earlier: Record | None, error: Exception, writing: Writing
    ) -> Failure | None:
        """Classify a call that has sent no write through the SDK's adapters."""
        status = record.failure.status
        if status in REFUSING_STATUSES and any(
            each.is_rejected and each.operation for each in record.entries
        ):
            return Failure(REFUSED, status)

        # An operation without a status may still await its approval.
        is_waiting = not status and any(each.operation and each.is_rejected for each in record.entries)
        may_pass_later = writing.has_met_outage or record.is_stale or is_waiting or is_outage(status or 0)
        if _refusal_in(error) and not may_pass_later:
            return Failure(REFUSED, status)
        # A write that was throttled, for example, is still owed.
        if earlier and earlier.label.failure and not earlier.is_refused:
            return earlier.label.failure

        has_tried = record.subjects or record.is_cut_off
        # A write of another client leaves no trace if its server or the gateway is down.
        may_hide_outage = writing.has_met_outage or self._job.is_adopting
        if not (has_tried or may_hide_outage) and any(map(self._framework.rejects_arguments, causes(error))):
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

    async def results(self, session: Session, writes: Sequence[Record]) -> dict[str, str]:
        """Return what a hold says about the result of each successful call, by step."""
        results = {}
        for write in (each for each in writes if each.has_succeeded):
            stored = await self.stored(session, write) if write.entry.is_finished else None
            if stored and not stored.is_looked_up:
                results[write.step] = _texts.returned(stored.excerpt)
            else:
                # A response has the fields that its tool would remove, so the model gets none.
                resource = await self._resource_of(session, write.entry, stored or Stored())
                results[write.step] = _texts.lost(resource)
        return results

    async def _resource_of(self, session: Session, entry: records.Entry, stored: Stored) -> str:
        """Return what a call has written. Only the response to a create has the ID that the server chose."""
        # The write is done, so a failed lookup must not fail the call.
        with suppress(Error):
            response = (await self._job.responses(session, [entry])).get(entry.number)
            # Without a version, the header can name a collection, as after a create of several resources.
            if response and "Ringfence-Version" in response.headers and RESOURCE in response.headers:
                return response.headers[RESOURCE]
        return entry.resource or stored.resource

    async def subjects_of(self, session: Session, write: Record) -> set[str]:
        """Return the digests of what a call has written. The history lacks the resource of a guard."""
        urls = (each.target.partition(" ")[2] for each in write.entries if each.target and not each.resource)
        stored = await self.stored(session, write) if write.entry.is_finished else Stored()
        return write.subjects.union(stored.subjects, *map(subjects_at, urls))

    async def stored(self, session: Session, record: Record) -> Stored:
        def refuse() -> None:
            raise StepError(f"the finished step {record.step!r} was not replayed; retry the job")

        if record.receipt not in self._results:
            begin = records.Begin(record.step, arguments=record.entry.arguments or "", tool=record.entry.tool)
            result = await call_step(self._job, session, begin, refuse, encode=json.dumps)
            self._results[record.receipt] = Stored.parse(result.text)
        return self._results[record.receipt]

    def had_no_effect(self, error: BaseException, guarded: bool) -> bool:
        """An interrupt can follow an effect, which the history shows only for a guarded tool."""
        is_declared = isinstance(error, self._no_effect + (self._framework.interrupts if guarded else ()))
        return is_declared or any(isinstance(each, NoEffect) for each in causes(error))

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
            return _texts.looked_up(await self._resource_of(session, entry, stored))
        if stored.value is not MISSING:
            return self._framework.decode(stored.value)
        if stored.excerpt:
            return f"{_texts.NO_RESULT} The result began with: {stored.excerpt}"
        return _texts.NO_RESULT
