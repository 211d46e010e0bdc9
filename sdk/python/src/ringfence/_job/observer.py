"""The hooks through which an agent's tool call follows its own requests and steps."""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, TypeVar

from .._lease.step_context import current_step
from .._request.redirects import hops_of

if TYPE_CHECKING:
    from .records import Begin

T = TypeVar("T")
Resend = Callable[[Any, Any], bool]
"""Takes a write and its response. Returns whether it has changed the request, which must then be resent."""
StepRunner = Callable[["Begin", Callable[[], Any], Callable[[Any], str]], Awaitable[str]]


class Observer:
    has_made_request = False
    is_guarded = False
    """Whether the program has declared that the call's writes are guarded, so that a resend is safe."""
    has_met_outage = False
    """Whether the last request has got no response, or one that asks for a retry."""

    def on_read(self, request: Any, response: Any, is_gateway: bool) -> None:
        """Take note of the response to a request that is not a step's write. Its body may be unread."""

    def on_write(self, request: Any, is_gateway: bool) -> Resend | None:
        """Prepare a step's write before it is recorded."""
        return None


OBSERVER: ContextVar[Observer | None] = ContextVar("ringfence_observer", default=None)


def note_request() -> None:
    if step := current_step():
        step.has_made_request = True
    if observer := OBSERVER.get():
        observer.has_made_request = observer.has_met_outage = True


def note_read(request: Any, response: Any, is_gateway: bool) -> None:
    if observer := OBSERVER.get():
        for hop in hops_of(request, response)[:-1]:
            observer.on_read(hop.request, hop, is_gateway)
        observer.on_read(request, response, is_gateway)


@contextmanager
def setting(variable: ContextVar[T], value: T) -> Iterator[None]:
    token = variable.set(value)
    try:
        yield
    finally:
        variable.reset(token)
