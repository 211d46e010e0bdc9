"""The steps that a tool names inside its call, each for one write."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from ..._common.dual import block
from ..._job.call import call_step
from ..._job.observer import setting
from ..._job.records import Begin, End
from ..._job.step import Step
from ..._lease.step_context import CURRENT_STEP, current_step
from ..._transport.session import Session
from ..._transport.uninterrupted import uninterrupted
from ...errors import StepError
from .._common.calls import short_hash
from .._common.stored import MISSING, Stored
from .._common.turns import Turns
from .._conversation.positions import without_writer
from .._history.label import Label
from .._history.ledger import Record
from .lost_responses import ToolRun
from .requests import Writing


class Incomplete(Exception):
    """A tool has returned although a step of its call has failed, or was omitted."""


class Parts:
    """The cluster permits one running tool step, so the call's own ends before each of these and reopens."""

    def __init__(self, call: Begin, record: Record | None, writing: Writing) -> None:
        self._call, self._writing, self._turns = call, writing, Turns()
        self._pending = set(record.parts if record else ())
        self._returned: set[str] = set()
        self._error: Exception | None = None
        self.is_looked_up = False

    def check_complete(self) -> None:
        if isinstance(self._error, StepError):
            raise self._error
        if self._pending:
            raise Incomplete(", ".join(sorted(self._pending))) from self._error

    async def run(
        self, outer: Step, begin: Begin, function: Callable[[], Any], encode: Callable[[Any], str]
    ) -> str:
        job = outer.job
        session = job.session(job.lease.blocking)

        async def reopen(session: Session) -> None:
            outer.entry = (await job.begin(session, self._call)).entry or outer.entry

        try:
            async with self._turns.take(session.blocking):
                self._check(outer, begin)
                self._pending.add(begin.step)
                try:
                    await uninterrupted(session, lambda each: job.end(each, End(outer.name)))
                    return await self._run(outer, session, begin, function, encode)
                finally:
                    if outer.is_running:
                        await uninterrupted(session, reopen)
        except Exception as error:
            if not isinstance(self._error, StepError):
                self._error = error
            raise

    async def join(self, session: Session) -> None:
        """Wait for steps that outlast the tool's function, as when one of several tasks has failed."""
        async with self._turns.take(session.blocking):
            pass

    def _check(self, outer: Step, begin: Begin) -> None:
        if self._call.unguarded:
            problem = "the tool is not in `guarded`; list it there"
        elif not outer.is_running:
            problem = "its call has ended; wait for the step inside the tool"
        elif outer.sends or outer.has_written:
            problem = "the tool has sent a write outside a step; give each of its writes a step"
        elif begin.step in self._returned:
            problem = "this call has already used that name; give each write its own"
        elif begin.undoes or begin.rerunnable:
            problem = "a tool's step takes neither `undoes` nor `rerunnable`; remove that option"
        else:
            return
        raise StepError(f"the step {begin.step!r} of {self._writing.tool!r} cannot run, because {problem}")

    async def _run(
        self,
        outer: Step,
        session: Session,
        begin: Begin,
        function: Callable[[], Any],
        encode: Callable[[Any], str],
    ) -> str:
        writing, call = self._writing, self._call
        earlier = len(writing.advances)

        async def work() -> Stored:
            step, run = current_step(), ToolRun(session, writing, function)
            assert step
            await run.run(step, is_named=True)
            return Stored("", run.value, writing.advances[earlier:], run.is_lost)

        assert call.tool
        tool = replace(call.tool, reply=str(Label("#part", part_of=short_hash(call.step))))
        with setting(CURRENT_STEP, None):
            result = await call_step(
                outer.job,
                session,
                replace(call, step=f"{call.step}/{begin.step}", arguments=begin.arguments, tool=tool),
                (lambda: block(work())) if session.blocking else work,
                encode=lambda stored: str(replace(stored, value=encode(stored.value))),
            )

        stored = Stored.parse(result.text)
        if result.is_replay:
            # Another conversation may have run this step.
            is_own = not writing.positions.is_repetition
            writing.advance(list(stored.advances) if is_own else without_writer(stored.advances))
        self.is_looked_up |= stored.is_looked_up
        self._pending.remove(begin.step)
        self._returned.add(begin.step)
        return "null" if stored.value is MISSING else str(stored.value)
