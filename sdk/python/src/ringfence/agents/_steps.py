"""Runs a writing call as a step, and stores and replays its result."""

import json
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any

from .._dual import block
from .._session import Session
from .._strict import records
from .._strict.call import call_step
from .._strict.job import StrictJob
from ..errors import AlreadyWritten, NoEffect, OutcomeUnknown, StepError, WriteRejected
from . import _texts
from ._calls import Call, Framework, Outcome, digest_of, short_hash, shorten
from ._ledger import Record, read_windows, write_receipt

MAX_EXCERPT_BYTES = 300
MAX_ERROR_BYTES = 4000
MAX_WINDOWS = 1000
# Tells the wrapper's stored results from one that a person has given to `job resolve`.
_EXCERPT = "ringfence_excerpt"


def causes(error: BaseException | None) -> Iterator[BaseException]:
    """Yield an exception and those that it was explicitly raised from."""
    seen = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        error = error.__cause__


class Steps:
    def __init__(self, job: StrictJob, framework: Framework) -> None:
        self._job, self._framework = job, framework

    async def run(
        self, session: Session, call: Call, record: Record | None, function: Callable[[], Any], guarded: bool
    ) -> Outcome:
        job, returned = self._job.lease.job, []
        begin = records.Begin(
            record.step if record else f"{shorten(call.tool, 64)}-{short_hash(call.id, call.digest)}",
            arguments=call.digest,
            tool=records.ToolCall(call.tool, call.conversation, call.id, call.summary.arguments),
            reads=read_windows(job, call)[-MAX_WINDOWS:],
            unguarded=not guarded,
        )

        async def work() -> Any:
            try:
                returned.append(await session.io.call(function))
            except AlreadyWritten:
                if not guarded:
                    raise
                returned.append(_texts.NO_RESULT)
            return returned[0]

        run = (lambda: block(work())) if session.blocking else work
        try:
            result = await call_step(
                self._job, session, begin, run, encode=self._encode, no_effect=self.had_no_effect
            )
        except (WriteRejected, OutcomeUnknown) as error:
            if not returned:
                raise
            # The tool has handled the failure, so the framework expects no exception.
            if isinstance(error, OutcomeUnknown):
                return Outcome(_texts.UNCONFIRMED, is_error=True)
            return Outcome(_texts.REJECTED + self._describe(returned[0], MAX_ERROR_BYTES), is_error=True)

        value = returned[0] if returned else self._decode(result.text)
        return Outcome(value, [write_receipt(job, result.entry)])

    async def record_failure(self, session: Session, record: Record) -> None:
        """Add a failed step for the rest of a call. It belongs to no reply, and no call has its digest."""

        def fail() -> None:
            raise NoEffect

        tool = records.ToolCall(record.call.tool, record.call.conversation, "#rest", record.call.arguments)
        begin = records.Begin(f"{record.step}-rest", arguments=digest_of(record.step), tool=tool)
        with suppress(NoEffect):
            await call_step(self._job, session, begin, fail, encode=json.dumps)

    async def replay(self, session: Session, record: Record) -> Outcome:
        return Outcome(self._decode(await self._stored(session, record)), [record.receipt])

    async def excerpts(self, session: Session, writes: Sequence[Record]) -> dict[str, str]:
        """Return the start of each step's result, or else of the response to its write."""
        unfinished = [each.entry for each in writes if not each.entry.is_finished]
        responses = await self._job.responses(session, unfinished)

        excerpts = {}
        for write in writes:
            if write.entry.is_finished:
                excerpts[write.step] = _parse(await self._stored(session, write))[_EXCERPT]
            elif response := responses.get(write.entry.number):
                excerpts[write.step] = shorten(response.text, MAX_EXCERPT_BYTES)
        return excerpts

    async def _stored(self, session: Session, record: Record) -> str:
        def refuse() -> None:
            raise StepError(f"the finished step {record.step!r} was not replayed; retry the job")

        begin = records.Begin(record.step, arguments=record.entry.arguments or "", tool=record.entry.tool)
        return (await call_step(self._job, session, begin, refuse, encode=json.dumps)).text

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

    def _encode(self, value: Any) -> str:
        """Never fails, because a step without a stored result could run again."""
        stored = {_EXCERPT: self._describe(value, MAX_EXCERPT_BYTES)}
        with suppress(Exception):
            whole = stored | {"value": self._framework.encode(value)}
            text = json.dumps(whole, ensure_ascii=False, allow_nan=False)
            if not self._job.result_problem(text):
                return text
        return json.dumps(stored)

    def _decode(self, text: str) -> Any:
        stored = _parse(text)
        if "value" in stored:
            return self._framework.decode(stored["value"])
        return _without_result(stored[_EXCERPT])


def _parse(text: str) -> dict[str, Any]:
    stored = json.loads(text)
    if isinstance(stored, dict) and _EXCERPT in stored:
        return stored
    if stored is None:
        return {_EXCERPT: ""}
    return {_EXCERPT: shorten(text, MAX_EXCERPT_BYTES), "value": text}


def _without_result(excerpt: str) -> str:
    return f"{_texts.NO_RESULT} The result began with: {excerpt}" if excerpt else _texts.NO_RESULT
