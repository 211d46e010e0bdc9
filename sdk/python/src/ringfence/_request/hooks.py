"""Lets an `auth=` see a response although a response hook of httpx raises for it.

httpx calls the hooks first. One that raises for a status, as httpx's manual shows, would hide each 412 and
each demand for approval from the flow. So a hook's error waits until the flow has handled the response, and
is dropped if the flow resends the request. Requests without a ringfence `auth=` are not affected.
"""

import sys
import traceback
from collections.abc import AsyncGenerator, Generator, Iterator
from contextlib import aclosing, closing, contextmanager
from dataclasses import dataclass
from typing import Any

_EXTENSION = "ringfence_hooks"


@dataclass
class _Deferral:
    follows_redirects: bool
    error: Exception | None = None


class _Hook:
    """Stands for one of a client's hooks, and equals it, so that its owner can still remove it."""

    def __init__(self, hook: Any) -> None:
        self.__wrapped__ = hook

    def __eq__(self, other: object) -> bool:
        return bool(self.__wrapped__ == getattr(other, "__wrapped__", other) or self.__wrapped__ == other)

    def __hash__(self) -> int:
        return hash(self.__wrapped__)

    def __call__(self, response: Any) -> Any:
        with _deferring(response) as is_due:
            if is_due:
                self.__wrapped__(response)


class _AsyncHook(_Hook):
    async def __call__(self, response: Any) -> None:
        with _deferring(response) as is_due:
            if is_due:
                await self.__wrapped__(response)


@contextmanager
def _deferring(response: Any) -> Iterator[bool]:
    """Yield whether to call a hook, which httpx does not do after an earlier one has raised."""
    deferral: _Deferral | None = response.request.extensions.get(_EXTENSION)
    try:
        yield not (deferral and deferral.error)
    except Exception as error:
        # A hook can raise to keep the client from following a redirect.
        if not deferral or (deferral.follows_redirects and response.has_redirect_location):
            raise
        deferral.error = error


def _prepare_client(hook_class: type[_Hook]) -> _Deferral:
    """Wrap the hooks of the client that runs the flow. httpx does not pass it to an `auth=`."""
    for frame, _ in traceback.walk_stack(sys._getframe()):
        if frame.f_code.co_name == "_send_handling_auth":
            hooks = frame.f_locals["self"].event_hooks["response"]
            if not all(isinstance(each, _Hook) for each in hooks):
                hooks[:] = [each if isinstance(each, _Hook) else hook_class(each) for each in hooks]
            return _Deferral(bool(frame.f_locals["follow_redirects"]))
    return _Deferral(follows_redirects=True)


@contextmanager
def _sending(request: Any, deferral: _Deferral) -> Iterator[None]:
    deferral.error, request.extensions[_EXTENSION] = None, deferral
    try:
        yield
    finally:
        request.extensions.pop(_EXTENSION, None)


def ahead_of_hooks(flow: Generator[Any, Any, None]) -> Generator[Any, Any, None]:
    deferral, response = _prepare_client(_Hook), None
    with closing(flow):
        while True:
            try:
                request = flow.send(response)
            except StopIteration:
                break
            with _sending(request, deferral):
                response = yield request
    if deferral.error:
        raise deferral.error


async def async_ahead_of_hooks(flow: AsyncGenerator[Any, Any]) -> AsyncGenerator[Any, Any]:
    deferral, response = _prepare_client(_AsyncHook), None
    async with aclosing(flow):
        while True:
            try:
                request = await flow.asend(response)
            except StopAsyncIteration:
                break
            with _sending(request, deferral):
                response = yield request
    if deferral.error:
        raise deferral.error
