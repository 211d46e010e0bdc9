"""Finds the step to which a write belongs."""

from contextvars import ContextVar
from typing import TYPE_CHECKING, NoReturn

from ..errors import Error, StepError

if TYPE_CHECKING:
    from .._job.step import Step
    from .run import RunState

CURRENT_STEP: ContextVar["Step | None"] = ContextVar("ringfence_step", default=None)
RUNNING_STEPS: set["Step"] = set()


def current_step() -> "Step | None":
    """Return the running step. A task that a step has started keeps its context after the step's end."""
    step = CURRENT_STEP.get()
    return step if step and step.is_running else None


def refuse(error: Error) -> NoReturn:
    """Raise the error of an unsent write. A step that ignores it cannot finish without a write."""
    if step := current_step():
        step.job.debug("a write of the step %r is refused (%s)", step.name, error.code)
        step.refusal = error
    raise error


def refuse_unnamed(run: "RunState | None", error: Error) -> NoReturn:
    """Like `refuse`, for a write of `run`, or of an unknown run, that may come from a step's thread.

    Such a thread lacks the step's context, and its exception does not reach the step.
    """
    if not current_step():
        if run and run.job:
            run.job.has_stray_write = True
        for step in RUNNING_STEPS.copy():
            if run is None or step.job.lease.run is run:
                step.refusal = error
    refuse(error)


def step_of(run: "RunState | None") -> "Step | None":
    """Return the running step for a write of `run`, or raise if the step's history would miss the write."""
    step = current_step()
    if step and step.job.lease.run is not run:
        problem = f"the step {step.name!r} cannot record a write of another run or client, so it was not sent"
        refuse(StepError(f"{problem}; use the job's own lease"))
    return step


def unnamed(problem: str = "this write was not sent") -> StepError:
    return StepError(
        f"a job records every write, and {problem}. Either make each write in a named step, as in "
        '`lease.step("notify-ann", notify, "ann")`, or call `lease.resume()` first and plan from the history '
        "that it returns. In both cases, send it with `auth=GuardAuth(lease)` or `auth=GatewayAuth(lease)`. "
        "A thread inside a step needs that step's context, so start it with `asyncio.to_thread(send)` or "
        "`Thread(target=contextvars.copy_context().run, args=[send])`"
    )
