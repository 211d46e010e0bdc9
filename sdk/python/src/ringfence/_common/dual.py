"""Blocking and asyncio methods from one implementation.

All rules are coroutines that await only an `Io`. The blocking `Io` never suspends, so `block` runs them to
completion in the calling thread, without an event loop.
"""

import functools
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from types import MethodType
from typing import Any, Concatenate, Generic, ParamSpec, TypeVar, cast, overload

P = ParamSpec("P")
T = TypeVar("T")


class Blocking:
    """The base of a class whose dual methods block."""


class Awaiting:
    """The base of a class whose dual methods are awaited."""


def block(coroutine: Coroutine[Any, Any, T]) -> T:
    try:
        coroutine.send(None)
    except StopIteration as done:
        return cast(T, done.value)
    coroutine.close()
    raise RuntimeError("a blocking call tried to suspend")


def iterate(items: AsyncIterator[T]) -> Iterator[T]:
    async def step() -> T:
        return await anext(items)

    try:
        while True:
            yield block(step())
    except StopAsyncIteration:
        return


class _Method:
    def __init__(self, function: Callable[..., Any], drive: Callable[[Any], Any]) -> None:
        self._function = function
        self._blocking = functools.wraps(function)(lambda *args, **kwargs: drive(function(*args, **kwargs)))

    def _bind(self, instance: object, owner: type) -> Any:
        function = self._blocking if issubclass(owner, Blocking) else self._function
        return function if instance is None else MethodType(function, instance)


class dual(_Method, Generic[P, T]):
    """Decorates a coroutine method."""

    def __init__(self, function: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]) -> None:
        super().__init__(function, block)

    @overload
    def __get__(self, instance: Blocking, owner: type) -> Callable[P, T]: ...
    @overload
    def __get__(self, instance: Awaiting, owner: type) -> Callable[P, Coroutine[Any, Any, T]]: ...
    def __get__(self, instance: object, owner: type) -> Any:
        return self._bind(instance, owner)


class dual_iterator(_Method, Generic[P, T]):
    """Decorates a method that returns an asynchronous iterator."""

    def __init__(self, function: Callable[Concatenate[Any, P], AsyncIterator[T]]) -> None:
        super().__init__(function, iterate)

    @overload
    def __get__(self, instance: Blocking, owner: type) -> Callable[P, Iterator[T]]: ...
    @overload
    def __get__(self, instance: Awaiting, owner: type) -> Callable[P, AsyncIterator[T]]: ...
    def __get__(self, instance: object, owner: type) -> Any:
        return self._bind(instance, owner)
