"""Finds the invocation of a function of `retry_on_conflict` to which a request belongs."""

from contextvars import ContextVar
from typing import TYPE_CHECKING, NoReturn

from ..errors import InvalidRequest, StepError
from .step_context import current_step, refuse

if TYPE_CHECKING:
    from .._request.invocation import Invocation

CURRENT_INVOCATION: ContextVar["Invocation | None"] = ContextVar("ringfence_invocation", default=None)


def current_invocation() -> "Invocation | None":
    """Return the running invocation. A task that one has started keeps its context afterwards."""
    invocation = CURRENT_INVOCATION.get()
    return invocation if invocation and invocation.is_running else None


def refuse_mistake(message: str) -> NoReturn:
    refuse(StepError(message) if current_step() else InvalidRequest(message))


def refuse_in_invocation(subject: str, remedy: str) -> None:
    """Raise inside an invocation, whose successor would repeat an effect that it does not know of."""
    if current_invocation():
        refuse_mistake(f"{subject} cannot be used inside `retry_on_conflict`; {remedy}")
