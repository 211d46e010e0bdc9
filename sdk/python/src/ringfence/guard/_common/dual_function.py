"""A function that looks `async` to a decorator, but that synchronous code can call too."""

import types
from collections.abc import Callable
from typing import Any

import anyio


def is_in_event_loop() -> bool:
    try:
        anyio.get_current_task()
    except RuntimeError:
        return False
    return True


async def _model(*args: Any, **arguments: Any) -> None:
    """Lends its code flags to `DualFunction`."""


class DualFunction:
    """Passes for an `async def` function, and returns whatever `call` returns.

    `inspect.markcoroutinefunction` needs Python 3.12. Also, `functools.wraps` copies its flag to a plain
    wrapper, which a framework would then run in the event loop, and which would end before the work begins.
    """

    __slots__ = ("__dict__", "__weakref__", "_call")

    def __init__(self, call: Callable[..., Any]) -> None:
        self._call = call

    def __call__(self, /, *args: Any, **arguments: Any) -> Any:
        return self._call(*args, **arguments)

    def __get__(self, instance: object, _owner: object = None) -> Callable[..., Any]:
        return self if instance is None else types.MethodType(self, instance)

    def __getattr__(self, name: str) -> Any:
        return getattr(_model, name)

    # Class-based controllers find their routes with `inspect.isfunction`.
    @property  # type: ignore[misc]
    def __class__(self) -> type:
        return types.FunctionType


def copy_of(function: Any) -> Any:
    """Return another function with the same code, but without its attributes."""
    if type(function) is DualFunction:
        return DualFunction(function)
    copy = types.FunctionType(
        function.__code__, function.__globals__, None, function.__defaults__, function.__closure__
    )
    copy.__kwdefaults__ = function.__kwdefaults__
    return copy
