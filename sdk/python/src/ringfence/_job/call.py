"""One call of a step, from its `begin` event to its `end`."""

import functools
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

from .._common.log import log
from .._common.types import Json
from .._lease.freeze import wait_until_usable
from .._lease.invocation_context import refuse_in_invocation
from .._lease.step_context import CURRENT_STEP, RUNNING_STEPS, current_step
from .._transport.session import Session
from .._transport.uninterrupted import uninterrupted
from ..errors import Error, InvalidRequest, OutcomeUnknown, StepError
from .advice import add_advice, resolve_command, stale_advice
from .job import HeldJob, needs_settling
from .observer import OBSERVER
from .records import Begin, End, Entry
from .step import UNRECORDED, Step
from .values import StepValues, digest_of, takes_keyword


@dataclass(frozen=True)
class StepResult:
    text: str
    """The result as JSON text."""
    entry: Entry
    is_replay: bool
    read_positions: str | None = None


async def run_step(
    job: HeldJob,
    name: str,
    undoes: str | None,
    function: Callable[..., Any],
    args: tuple[Any, ...],
    kwargs: Json,
) -> Any:
    refuse_in_invocation(f"the step {name!r}", "call `retry_on_conflict` inside the step instead")
    is_rerunnable = _take_option("rerunnable", False, function, kwargs)
    uses_drafts = _take_option("uses_drafts", True, function, kwargs)
    values = StepValues(name, function, args, kwargs)
    if job.moves:
        former = job.moves.former_texts(values.arguments_text)
        job.moves.note_arguments(values.arguments, [digest_of(each) for each in former])

    begin = Begin(name, values.arguments, undoes, is_rerunnable)
    encode = functools.partial(values.encode, problem_of=job.result_problem)
    if (outer := current_step()) and outer.job is job and outer.run_inner:
        return values.decode(
            await outer.run_inner(begin, functools.partial(function, *args, **kwargs), encode)
        )

    call = _StepCall(job, job.session(job.lease.blocking), begin, encode, _uses_drafts=uses_drafts)
    result = await call.run(functools.partial(function, *args, **kwargs))
    # The first attempt gets the result in the form in which later ones will.
    return values.decode(result.text) if result else None


def _take_option(name: str, default: bool, function: Callable[..., Any], kwargs: Json) -> bool:
    """A function that accepts the keyword still gets it."""
    return bool(kwargs.pop(name)) if name in kwargs and not takes_keyword(function, name) else default


async def call_step(
    job: HeldJob,
    session: Session,
    begin: Begin,
    function: Callable[[], Any],
    encode: Callable[[Any], str],
    no_effect: Callable[[BaseException], bool] | None = None,
) -> StepResult:
    """Run a tool call as a step. `no_effect` says whether an unguarded tool has failed without an effect."""
    result = await _StepCall(job, session, begin, encode, no_effect).run(function)
    assert result, "only a step that undoes another can lack a result"
    return result


@dataclass
class _StepCall:
    """A cancellation waits for each event, so that the worker always knows whether the step is open."""

    _job: HeldJob
    _session: Session
    _call: Begin
    _encode: Callable[[Any], str]
    _no_effect: Callable[[BaseException], bool] | None = None
    _uses_drafts: bool = True
    _may_be_open: bool = False
    _has_started: bool = False
    _had_no_effect: bool = False
    _is_empty: bool = False
    """Whether the function has returned without a request, so that the SDK has not seen its effect."""
    _step: Step | None = None
    _result: StepResult | None = None
    _advice: str | None = None

    @property
    def _name(self) -> str:
        return self._call.step

    async def run(self, function: Callable[[], Any]) -> StepResult | None:
        """Return `None` if there is nothing to undo."""
        job, name = self._job, self._name
        if outer := current_step():
            raise StepError(f"the step {name!r} was called inside the step {outer.name!r}; call them in turn")

        job.calling.append(name)
        try:
            await self._open()
            if self._step:
                job.debug("the step %r runs", name)
                await self._execute(self._step, function)
        except BaseException as error:
            await self._fail(error)
            raise
        else:
            self._note_return()
        finally:
            job.calling.remove(name)
        return self._result

    def _note_return(self) -> None:
        job, name, result = self._job, self._name, self._result
        if not result:
            job.debug("the step %r has nothing to undo", name)
            return

        job.debug("the step %r is %s", name, "replayed" if result.is_replay else "finished")
        job.returned.add(name)
        job.reads.note_result(self._call, result)
        if self._call.tool:
            job.replayable[name] = self._call, result

    async def _fail(self, error: BaseException) -> None:
        self._job.debug("the step %r has raised %s", self._name, type(error).__name__)
        if self._result:
            self._job.replayable[self._name] = self._call, self._result
        elif self._may_be_open and not isinstance(error, GeneratorExit):
            await uninterrupted(self._session, self._interrupt)

        if self._advice:
            log.warning("job %r: %s", self._job.lease.job, self._advice)
            add_advice(error, self._advice)

    async def _open(self) -> None:
        job = self._job
        # The function can have an effect that no guard sees.
        await wait_until_usable(job.lease, self._session.blocking)
        job.reads.load_stale_steps()
        job.refusals.note_call(str(self._name))
        was_called = self._has_other_call()
        try:
            if job.begins.defer(self._call):
                self._may_be_open, self._step = True, Step(job, self._name, UNRECORDED)
            else:
                await self._begin_settled()
        except StepError as error:
            is_repeat = error.code == "invalid_transition" and (was_called or self._has_other_call())
            if is_repeat and not self._call.tool:
                await uninterrupted(self._session, functools.partial(job.report_repeat, step=self._name))
            raise

    def _has_other_call(self) -> bool:
        name = self._name
        return isinstance(name, str) and (self._job.calling.count(name) > 1 or name in self._job.returned)

    async def _begin_settled(self) -> None:
        try:
            await uninterrupted(self._session, self._begin)
        except InvalidRequest as error:
            raise StepError(f"the step {self._name!r} cannot run: {error}", problem=error.problem) from None
        except StepError:
            # The cluster takes this for a repeated name.
            if self._name not in self._job.replayable:
                raise
            first, result = self._job.replayable[self._name]
            if (first.arguments, first.undoes) != (self._call.arguments, self._call.undoes):
                raise
            self._result = replace(result, is_replay=True)
        except OutcomeUnknown as error:
            if not needs_settling(error):
                raise
            await self._job.settle(self._session)
            await uninterrupted(self._session, self._begin)
        self._job.replayable.pop(self._name, None)

    async def _begin(self, session: Session) -> None:
        self._may_be_open = True
        try:
            update = await self._job.begin(session, self._call)
        except Error as error:
            self._may_be_open = error.in_doubt and error.status is None
            raise

        if update.entry and update.result is not None:
            self._result = StepResult(
                update.result, update.entry, is_replay=True, read_positions=update.read_positions
            )
        elif update.entry:
            self._step = Step(self._job, self._name, update.entry)
            self._job.returned.discard(self._name)
        self._may_be_open = self._step is not None

    async def _execute(self, step: Step, function: Callable[[], Any]) -> None:
        session = self._session
        step.uses_drafts = self._uses_drafts
        await self._job.refusals.replay(session, self._name)
        if not (self._call.tool or OBSERVER.get()):
            step.reads = self._job.reads.start(self._call, step.entry)
        try:
            value = await self._call_function(step, function)
        except Exception:
            await step.note_failure(session)
            raise
        await step.note_failure(session)
        self._check_not_empty(step)

        # The function may have ignored an error, or seen the effect of a write whose response was lost.
        result = None
        if not step.is_unconfirmed or (await step.settle(session)).outcome == "done":
            result = self._encode(value)

        await uninterrupted(session, functools.partial(self._end, result=result))
        if not self._result:
            raise step.unconfirmed_error()

    def _check_not_empty(self, step: Step) -> None:
        """A request without `auth=` is invisible here, and its step would finish even after a 401."""
        # Only the cluster sees the requests of a client that has the job's credential.
        is_exempt = self._call.tool or self._call.rerunnable or self._job.is_adopting
        if is_exempt or step.has_made_request or step.is_unconfirmed or step.entry.outcome == "done":
            return

        self._is_empty, entry = True, step.entry
        # Only an entry without a write can become unknown, so a rejected write gives up its key.
        if entry.target:
            step.finding = entry.finding("spent", entry.status, entry.guard)
        raise StepError(
            f"the outcome of the step {self._name!r} is unknown, because it has neither read nor written "
            "through the SDK; if it has no effect, pass `rerunnable=True`. Otherwise send its request with "
            "`auth=GuardAuth(job)` or `auth=GatewayAuth(job)`, or wrap its effect in `job.once`. Then check "
            f"what it has done, and run {resolve_command(self._job.lease.job, self._name, '--done|--again')}"
        )

    async def _call_function(self, step: Step, function: Callable[[], Any]) -> Any:
        token = CURRENT_STEP.set(step)
        RUNNING_STEPS.add(step)
        self._has_started = True
        try:
            return await self._session.io.call(function)
        except BaseException as error:
            self._had_no_effect = bool(self._no_effect and self._no_effect(error))
            raise
        finally:
            step.is_running = False
            RUNNING_STEPS.discard(step)
            CURRENT_STEP.reset(token)

    async def _end(self, session: Session, result: str | None = None) -> None:
        step = self._step
        no_effect = self._call.unguarded and (self._had_no_effect or not self._has_started)
        stale = step.latest.stale_condition if step and step.latest and result is None else None
        positions = self._job.reads.stored(result, step.reads if step else None)
        end = End(self._name, result, step.finding if step else None, stale, no_effect, positions)
        update = await self._job.end(session, end)
        assert update.entry

        self._may_be_open = False
        self._job.reads.note_end(update.entry)
        self._advice = stale_advice(self._job.lease.job, update)
        self._job.returned.difference_update(update.reset or ())
        if result is not None and update.entry.is_finished:
            self._result = StepResult(result, update.entry, is_replay=False, read_positions=positions)
        if step:
            step.entry = update.entry

    async def _interrupt(self, session: Session) -> None:
        try:
            await self._end(session)
            if self._is_empty:
                # The cluster counts an unguarded call without a result as unknown, and lets no retry run it.
                await self._job.begin(session, replace(self._call, unguarded=True))
                await self._job.end(session, End(self._name))
        except Error as error:
            # The cluster has rejected the deferred `begin`, as when the history is full.
            if self._job.begins.pending.pop(self._name, None) and error.problem.get("field") in (
                "step",
                "redo",
            ):
                return
            # The cluster may count the step as running or returned, and would take another call for a mistake
            # in the job. The next attempt starts without that doubt.
            self._job.lease.hold.end("interrupted")
