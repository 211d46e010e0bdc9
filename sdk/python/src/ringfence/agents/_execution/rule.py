"""The rule: a tool call may write only if its conversation has seen the job's latest writes.

This module reads the history, and carries out what `_decisions` and `_finishing` decide.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import astuple, dataclass, field, replace
from functools import partial
from typing import Any, NoReturn

from ..._common.log import warn_once
from ..._job.job import HeldJob
from ..._transport.session import Session
from ...errors import Conflict, Error, LeaseLost, StepError, WriteLost
from .._checks.decisions import AttemptState, Decision, Roles, decide_write, unguarded_failure, unknown_write
from .._checks.finishing import Finishing
from .._checks.write_positions import WritePositions
from .._common import receipts as _receipts
from .._common.calls import (
    Call,
    Dismiss,
    Ending,
    FailedCall,
    Framework,
    Outcome,
    ToolCall,
    UnappliedCall,
    Unfinished,
    causes,
    short_hash,
)
from .._common.failures import SLOT_USED, Failure
from .._common.turns import Turns
from .._conversation.positions import Positions
from .._conversation.versions import Versions
from .._history.ledger import Ledger, Record, latest
from .._history.undone import undone_work
from . import texts
from .approvals import rows_of, without_unapproved_replacements
from .holds import Holds
from .reads import Reads
from .requests import Writing
from .steps import Steps

Function = Callable[[], Any]


@dataclass(eq=False)
class _Frame:
    """A call in progress, with the receipts that its sub-agent has seen."""

    rule: "Rule"
    call: Call
    versions: Versions
    positions: Positions
    receipts: set[str] = field(default_factory=set)
    results: list[str] = field(default_factory=list)
    """The receipts of the sub-agent's calls, in their order."""


_FRAME: ContextVar[_Frame | None] = ContextVar("ringfence_tool_call", default=None)


class Rule:
    """The tool calls of one attempt at a job."""

    def __init__(self, job: HeldJob, roles: Roles, framework: Framework) -> None:
        if job.finish_refusal:
            raise StepError("the lease already has an AgentJob; use that one for all agents of the job")
        job.finish_refusal = (
            "the job has an agent, so only its AgentJob can finish it; call `job.finish(result)`, or "
            "`lease.pause()` if the agent waits for a person"
        )

        self.roles = roles
        self.tools: set[str] = set()
        """The names of the tools that the program has given to the wrapper."""
        self.dismissed: list[FailedCall] = []
        self._job, self._name = job, job.lease.job
        self._framework, self._state, self._turns = framework, AttemptState(), Turns()
        self._frames: set[_Frame] = set()
        self._fatal: Error | None = None

        self._reads = Reads(job, self._turns, roles.reads)
        self._steps = Steps(job, framework, roles.no_effect)
        self._holds = Holds(job, self._steps, self._reads)
        self._finishing = Finishing(self._state, self._reads.conflicts)

    def check(self) -> None:
        """Raise the error that must end the agent, even if its framework has passed it to the model."""
        if self._fatal:
            raise self._fatal
        self._job.lease.grant()

    def stop(self, error: Error) -> NoReturn:
        self._fatal = self._fatal or error
        raise error

    async def call(self, locate: Callable[[], Call], function: Function, blocking: bool) -> Outcome:
        """Run, replay or hold a call. A tool's own exception passes through."""
        self.check()
        parent = frame if (frame := _FRAME.get()) and frame.rule is self else None
        try:
            call = self._place(locate(), parent)
            with self._enter(call, parent) as frame:
                outcome = await self._dispatch(self._job.session(blocking), frame, function)
                outcome = self._carry_positions(frame, outcome)
        except Exception as error:
            for cause in causes(error):
                if isinstance(cause, LeaseLost | StepError | WriteLost):
                    self._fatal = self._fatal or cause
            raise

        self._state.told.update(_told([*call.receipts, *outcome.receipts]))
        if parent:
            parent.receipts.update(call.receipts, outcome.receipts)
            parent.results.extend(outcome.receipts)
        return outcome

    def _carry_positions(self, frame: _Frame, outcome: Outcome) -> Outcome:
        """Repeat the oldest positions in each result, so that they outlast trimming and a checkpoint."""
        if outcome.is_error:
            return outcome
        frame.positions.apply(outcome.receipts)
        own = Positions(self._name, outcome.receipts).carried()
        carried = [each for each in frame.positions.carried() if each not in own]
        return replace(outcome, receipts=[*outcome.receipts, *carried]) if carried else outcome

    def _place(self, call: Call, parent: _Frame | None) -> Call:
        if not parent:
            return replace(call, reply=short_hash(call.reply, call.receipts))

        outer = parent.call
        if outer.tool not in self.roles.delegates:
            raise StepError(f"the tool {outer.tool!r} runs an agent; list it in `delegates`")
        reply = f"{outer.reply}/{short_hash(outer.position, outer.digest, call.reply, call.receipts)}"
        return replace(
            call, reply=reply, conversation=f"{outer.conversation}{outer.tool}/", delegation=outer.id
        )

    @contextmanager
    def _enter(self, call: Call, parent: _Frame | None) -> Iterator[_Frame]:
        # A sub-agent's task can build on what its parent has read.
        versions = self._reads.versions(call, parent.versions.report() if parent else [])
        positions = self._reads.positions(call, parent.positions if parent else None)
        frame = _Frame(self, call, versions, positions)
        token = _FRAME.set(frame)
        self._frames.add(frame)
        try:
            yield frame
        finally:
            self._reads.retain(positions)
            self._frames.discard(frame)
            _FRAME.reset(token)

    async def _dispatch(self, session: Session, frame: _Frame, function: Function) -> Outcome:
        call, waiting = frame.call, self._state.waiting
        if self.roles.writes(call.tool):
            waiting[call.id, call.digest] = call

        if outcome := await self._holds.notice(session, call, partial(self._ledger, session, settle=False)):
            if call.tool not in self.roles.reads:
                self._state.note_held(call)
        elif call.tool in self.roles.reads:
            outcome = await self._reads.run(session, call, frame.versions, function)
        elif call.tool in self.roles.delegates:
            outcome = await self._delegate(session, frame, function)
        else:
            async with self._turns.take(session.blocking):
                outcome = await self._write(session, frame, function)
        waiting.pop((call.id, call.digest), None)
        return outcome

    async def _delegate(self, session: Session, frame: _Frame, function: Function) -> Outcome:
        # A sub-agent needs only its own receipts, so it would repeat a write that another agent has made.
        call = frame.call
        async with self._turns.take(session.blocking):
            ledger = await self._ledger(session)
            if not ledger.has_seen_writes(call, is_delegation=True):
                return await self._hold(session, ledger, call)
        if hold := self._hold_for_reads(call):
            return hold

        self._state.held.pop(call.digest, None)
        value = await session.io.call(function)
        self.check()

        conversation = f"{call.conversation}{call.tool}/"
        writes = (await self._ledger(session, settle=False)).writes(conversation)
        inherited = frame.versions.report()
        reads = [each for each in Versions([*inherited, *frame.results]).report() if each not in inherited]
        frame.positions.apply(Positions(self._name, frame.receipts).carried())
        # Without a job's name, this omits the positions that the sub-agent has only carried.
        reads += Positions("", frame.receipts).report() + _told(frame.results)
        if not {each.receipt for each in latest(writes, conversation)} <= frame.receipts:
            return Outcome(value, reads)
        return Outcome(value, [each.receipt for each in latest(writes, call.conversation)] + reads)

    async def _write(self, session: Session, frame: _Frame, function: Function) -> Outcome:
        self.check()
        call, ledger = frame.call, await self._ledger(session)
        decision = decide_write(ledger, call, self.roles, self._state)
        if isinstance(decision, Error):
            self.stop(decision)

        match decision:
            case Decision("hold"):
                return await self._hold(session, ledger, call)
            case Decision("replay", Record() as done):
                self._job.debug("replaying the call %s", done.step)
                return await self._steps.replay(session, done)
            case Decision("block", Record() as unknown):
                self._job.debug("the unknown write of %s blocks a call of %s", unknown.step, call.tool)
                self._state.note_held(call)
                return Outcome(texts.blocked(unknown, call.conversation), is_error=True)
        if hold := self._hold_for_reads(call):
            return hold

        # The conversation does not have the receipts of this reply's earlier calls yet.
        for sibling in ledger.writes(call.conversation):
            if sibling.reply == call.reply and sibling.entry.is_finished:
                advances = (await self._steps.stored(session, sibling)).advances
                frame.versions.apply(advances)
                frame.positions.apply(advances)

        record, conflicts = decision.record, self._reads.conflicts
        if record and conflicts.lacks_read(record, frame.positions):
            self._job.debug("holding the call %s, whose conflict was not read again", record.step)
            self._state.note_held(call)
            return Outcome(texts.READ_BEFORE_ASKING)

        positions = await self._steps.positions(session, ledger, call, frame.positions)
        writing = self._steps.writing(call, record, frame.versions, positions)
        outcome = await self._send(session, call, record, writing, function)
        # A conversation can begin with a create. Only a repetition can get the old position of a replay.
        if not (record or positions.pin):
            conflicts.note_new(frame.positions)
        return outcome

    async def _send(
        self, session: Session, call: Call, record: Record | None, writing: Writing, function: Function
    ) -> Outcome:
        is_guarded = self.roles.is_guarded(call.tool)

        def start() -> Any:
            self._state.note_start(call)
            return function()

        try:
            outcome = await self._steps.run(session, call, record, start, is_guarded, writing)
        except Exception as error:
            if self._steps.had_no_effect(error, is_guarded):
                self._state.without_effect.add(call.id)
            if repetition := await self._close_repetition(session, call, error):
                return repetition

            if any(isinstance(cause, StepError) for cause in causes(error)):
                await self._keep_open(session, call)
            elif not isinstance(error, self._framework.interrupts):
                await self._check_resend(session, record, writing)
                await self._note_conflicts(session, call, writing)
            raise
        await self._check_resend(session, record, writing)
        if outcome.is_error:
            await self._note_conflicts(session, call, writing)
        return outcome

    async def _note_conflicts(self, session: Session, call: Call, writing: Writing) -> None:
        conflict = writing.failed.conflict if writing.failed else None
        ledger = await self._ledger(session, settle=False)
        self._reads.conflicts.note_open(ledger)
        if conflict and (record := ledger.record_of(call)):
            self._reads.conflicts.note_positions(record, conflict, writing.positions.seen)

    async def _close_repetition(self, session: Session, call: Call, error: Exception) -> Outcome | None:
        """Finish a call without a write if the job has already used its run-once slot in other words."""
        conflict = next((each for each in causes(error) if isinstance(each, Conflict)), None)
        operation = conflict and conflict.code == "fingerprint_conflict" and conflict.problem.get("operation")
        if not (operation and self.roles.is_guarded(call.tool)):
            return None

        ledger = await self._ledger(session)
        first = next((each for each in ledger.writes("") if each.entry.operation == operation), None)
        if not first:
            return None
        text = f"{texts.SLOT_USED}\n- {texts.describe(first.call)}"
        self._state.note_held(call)
        record = ledger.record_of(call)
        writing = self._steps.writing(call, None, Versions(), WritePositions(Positions(self._name)))
        return await self._steps.run(session, call, record, lambda: text, True, writing, Failure(SLOT_USED))

    async def _keep_open(self, session: Session, call: Call) -> None:
        """After a refused second write, the first would make the call look successful to the next attempt."""
        record = (await self._ledger(session)).record_of(call)
        if record and record.has_succeeded:
            await self._steps.record_failure(session, record)

    async def _check_resend(self, session: Session, record: Record | None, writing: Writing) -> None:
        """If a resend has not settled an unknown write, the model can do nothing more about it."""
        is_repetition = record and any(each.outcome == "unknown" for each in record.entries)
        if is_repetition or writing.is_rejected_by_guard:
            ledger = await self._ledger(session)
            for entry in ledger.unknown:
                self.stop(unknown_write(ledger, entry, self._state))

    def _hold_for_reads(self, call: Call) -> Outcome | None:
        if not (tools := self._reads.to_repeat(call)):
            return None
        self._job.debug("holding a call of %s, whose conversation has read in another job", call.tool)
        self._state.note_held(call)
        return Outcome(texts.reread(tools))

    async def _hold(self, session: Session, ledger: Ledger, call: Call) -> Outcome:
        self._state.note_held(call)
        return await self._holds.hold(session, ledger, call)

    async def _ledger(self, session: Session, settle: bool = True) -> Ledger:
        job = await self._job.read(session)
        if settle and any(entry.outcome == "unknown" for entry in job.history):
            job = await self._job.settle(session)
        ledger = Ledger(self._name, self._job.attempt, job.history)
        self._state.note_unknown(ledger)
        self._reads.conflicts.note_earlier(ledger)
        return ledger

    def _check_wrapped(self, bypassed: Iterable[str]) -> None:
        advice = "give the agent the wrapped tools, and check that no helper rebuilds them"
        if self._job.has_stray_write:
            self.stop(
                StepError(f"the job cannot finish, because a write outside a step was not sent; {advice}")
            )

        for tool in filter(self.roles.writes, bypassed):
            problem = (
                f"the tool {tool!r} has a result without a receipt, so the job has not recorded its call"
            )
            if tool in self.tools:
                self.stop(
                    StepError(
                        ". ".join(filter(None, [f"{problem}; {advice}", self._framework.answer_advice]))
                    )
                )
            warn_once(f"{problem}; wrap it, or list it in `reads` if it does not write")

    async def finish(
        self, ending: Ending | None, dismiss: Dismiss | None, bypassed: Iterable[str]
    ) -> list[UnappliedCall]:
        """Finish the job. `ending` is missing if the agent's last run has not ended.

        `bypassed` names the tools that have a successful result without a receipt in that run.
        """
        self.check()
        self._check_wrapped(bypassed)
        if self._frames or ending is None:
            raise Unfinished(
                "the agent's run has not ended; continue it, or call `lease.pause()` if it waits for a person"
            )

        session = self._job.session(self._job.lease.blocking)
        ledger = await self._ledger(session)
        if failure := unguarded_failure(ledger, self.roles, self._state):
            raise failure
        if ledger.unknown:
            raise unknown_write(ledger, ledger.unknown[0], self._state)

        rows = await rows_of(self._job, session, ledger.open_calls())
        check = partial(self._finishing.check, ledger, rows, ending)
        blocking = check(lambda _: True)
        accepted = [astuple(each) for each in blocking if dismiss and await session.io.ask(dismiss, each)]
        dismissed = check(lambda call: astuple(call) in accepted)

        unapplied = await self._finishing.unapplied(ledger, rows, partial(self._steps.subjects_of, session))
        owed = await without_unapproved_replacements(self._job, session, ledger, rows, unapplied)
        self._job.undone_work = undone_work(owed, self._is_private)

        self._job.finish_refusal, self._job.should_withdraw = None, True
        await self._job.lease.release(check=True)
        self.dismissed = dismissed
        return unapplied

    def _is_private(self, call: ToolCall) -> bool:
        # A delegation is no step, and its arguments are a part of the conversation, which is never stored.
        return not self.roles.writes(call.tool) or bool(self._job.result_problem(call.arguments))


def _told(receipts: Iterable[str]) -> list[str]:
    return [each for each in receipts if each.startswith(_receipts.TOLD)]
