"""Derives the default command and the result type of a run-once function from its signature."""

import functools
import inspect
from collections.abc import Callable
from contextlib import suppress
from types import GenericAlias
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from .._common.io import plain_result
from .._common.types import Json
from ..errors import InvalidRequest
from .decoding import undecodable
from .encoding import Encoder, Unencodable, digest, name_of
from .frameworks import declares_context, is_context, is_injected
from .hints import resolve

_ADVICE = "pass `command=` with a function that returns the values that define the effect"
_signatures: WeakKeyDictionary[Callable[..., Any], inspect.Signature] = WeakKeyDictionary()


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Like `inspect.signature`, which is too slow for each call of a step."""
    # Other callables can be unhashable, and a default or an attribute could keep its function in the cache.
    if not inspect.isfunction(function) or function.__defaults__ or function.__kwdefaults__ or vars(function):
        return inspect.signature(function)
    return _signatures.get(function) or _signatures.setdefault(function, inspect.signature(function))


class Receiver(NamedTuple):
    objects: list[Any]
    """A method's instance, and the arguments of `partial`."""
    digest: str | None
    """The digest of those that are values."""
    has_opaque: bool
    """Whether any is not a value."""


class Signature:
    """`scope` has the local names that the function's annotations can use."""

    def __init__(self, function: Callable[..., Any], scope: Json) -> None:
        self._signature = signature_of(function)
        self._scope = scope
        # Arguments that are bound already do not appear in the signature, but they affect the call.
        self._bound: tuple[Any, ...] = ()
        self._instances: tuple[Any, ...] = ()
        inner: Any = function
        while not inspect.isfunction(inner := _unwrap(inner)) and not isinstance(inner, type):
            if isinstance(inner, functools.partial):
                inner, self._bound = inner.func, (*inner.args, *self._bound)
            elif inspect.ismethod(inner):
                inner, self._instances = inner.__func__, (inner.__self__,)
            elif inspect.isfunction(type(inner).__call__):
                inner, self._instances = type(inner).__call__, (inner,)
            else:
                break
        self._inner = inner
        self.name: str = getattr(inner, "__qualname__", "the function")
        self.is_async = inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(
            type(function).__call__
        )
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise InvalidRequest("a generator cannot run once; return a list instead")
        self.initial_result_hint = self.result_hint()

    def _resolve(self, annotation: Any) -> Any:
        return resolve(annotation, getattr(self._inner, "__globals__", {}), self._scope)

    def result_hint(self) -> Any:
        """Return the return annotation. It can name a class that is defined after the function."""
        hint = self._resolve(self._signature.return_annotation)
        if kind := undecodable(hint):
            raise InvalidRequest(
                f"the result of {self.name} cannot be replayed, because its annotation includes "
                f"{kind.__qualname__}; return JSON, a dataclass or a pydantic model with plain fields"
            )
        return hint

    def arguments(self, args: tuple[Any, ...], kwargs: Json) -> Json:
        """Return a call's arguments by name, with the defaults."""
        bound = self._signature.bind(*args, **kwargs)
        bound.apply_defaults()
        return bound.arguments

    def passed(self, args: tuple[Any, ...], kwargs: Json, omitted: type) -> list[Any]:
        """Encode the arguments that a call passes, by position if possible. Raises `Unencodable`."""
        bound, skipped = self._signature.bind(*args, **kwargs), object()
        for name, value in bound.arguments.items():
            parameter = self._signature.parameters[name]
            if parameter.kind is parameter.VAR_POSITIONAL:
                value = [each for each in value if not isinstance(each, omitted)]
            elif parameter.kind is parameter.VAR_KEYWORD:
                value = {key: each for key, each in value.items() if not isinstance(each, omitted)}
            encoded = {} if isinstance(value, omitted) else self._argument(parameter, value)
            bound.arguments[name] = encoded.get(name, skipped)

        named = {name: value for name, value in bound.kwargs.items() if value is not skipped}
        return [value for value in bound.args if value is not skipped] + ([named] if named else [])

    def command(self, arguments: Json, custom: Callable[..., Any] | None) -> Any:
        """Return the command of a call, or raise `InvalidRequest`."""
        try:
            if custom:
                # The target fingerprints the same JSON, so it has no tags.
                command = plain_result(custom(**arguments), "`command` cannot be `async`")
                return Encoder(tags=False).encode(command, Any, "the command")
            return self._default_command(arguments)
        except Unencodable as error:
            advice = "make `command` return JSON" if custom else _ADVICE
            raise InvalidRequest(f"cannot identify this call of {self.name}: {error}; {advice}") from None

    def check_no_context(self, arguments: Json) -> None:
        """Reject a default command that would leave out a framework's context, and so its user."""
        for name, value in arguments.items():
            parameter = self._signature.parameters[name]
            # The arguments of `*args` and `**kwargs` are left out one by one.
            items = value.values() if parameter.kind is parameter.VAR_KEYWORD else [value]
            items = value if parameter.kind is parameter.VAR_POSITIONAL else items
            hint = self._resolve(parameter.annotation)
            if declares_context(parameter.annotation, hint) or any(map(is_context, items)):
                raise self._needs_command(name)
            if is_injected(hint) and not self._argument(parameter, value):
                raise self._needs_command(name)
        if any(map(is_context, self._instances)):
            raise self._needs_command("self")

    def _needs_command(self, name: str) -> InvalidRequest:
        return InvalidRequest(
            f"cannot identify this call of {self.name}: the argument {name} is a framework's context, on "
            f"which the effect can depend; {_ADVICE}, such as the user"
        )

    def _default_command(self, arguments: Json) -> Json:
        command: Json = {}
        for index, (name, value) in enumerate(arguments.items()):
            if not _is_instance(index, name, value):
                command |= self._argument(self._signature.parameters[name], value)
        return command

    def receiver(self, arguments: Json) -> Receiver:
        """Return what a call depends on besides its arguments."""
        passed = [
            value for index, (name, value) in enumerate(arguments.items()) if _is_instance(index, name, value)
        ]
        instances = [each for each in (*self._instances, *passed) if not self._is_stateless(each)]
        objects, state = [*instances, *self._bound], []
        for index, each in enumerate(objects):
            with suppress(Unencodable):
                state.append(
                    self._state(each) if index < len(instances) else Encoder().encode(each, Any, "partial")
                )
        # Approvers and auditors read the command, and an instance often holds credentials.
        return Receiver(objects, digest(state) if state else None, len(state) < len(objects))

    def _argument(self, parameter: inspect.Parameter, value: Any) -> Json:
        hint = self._resolve(parameter.annotation)
        if is_context(value) or declares_context(parameter.annotation, hint):
            return {}
        if parameter.kind is parameter.VAR_POSITIONAL:
            value, hint = [each for each in value if not is_context(each)], GenericAlias(list, hint)
        elif parameter.kind is parameter.VAR_KEYWORD:
            value = {name: each for name, each in value.items() if not is_context(each)}
            hint = GenericAlias(dict, (str, hint))
        try:
            return {parameter.name: Encoder().encode(value, hint, f"the argument {parameter.name}")}
        except Unencodable:
            if is_injected(hint):
                return {}
            raise

    def _is_stateless(self, instance: Any) -> bool:
        """Return whether a method's instance or class is the same as any other that could call it."""
        kind = instance if isinstance(instance, type) else type(instance)
        if kind.__qualname__ != self.name.rpartition(".")[0]:
            return False
        return instance is kind or _is_empty(instance)

    def _state(self, instance: Any) -> Any:
        if isinstance(instance, type) or _is_empty(instance):
            return name_of(instance if isinstance(instance, type) else type(instance))
        if isinstance(instance, dict | list | tuple) and getattr(instance, "__dict__", None):
            raise Unencodable(f"self is a {type(instance).__qualname__} with attributes")
        return Encoder().encode(instance, Any, "self")


def _is_instance(index: int, name: str, value: Any) -> bool:
    return name == "self" or (index == 0 and isinstance(value, type) and name == "cls")


def _unwrap(function: Any) -> Any:
    # A bound method forwards `__wrapped__` to its function, which would skip the instance.
    return inspect.unwrap(function, stop=inspect.ismethod)


def _is_empty(instance: Any) -> bool:
    kind: Any = type(instance)
    has_slots = any(getattr(base, "__slots__", ()) for base in kind.__mro__)
    return kind.__new__ is object.__new__ and not has_slots and not getattr(instance, "__dict__", None)
