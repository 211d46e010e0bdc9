"""Reads type annotations, including those that cannot be evaluated."""

import dataclasses
import inspect
import sys
import types
import typing
from collections.abc import Callable, Collection, Iterable, Mapping, MutableSequence, Sequence
from typing import Annotated, Any, TypeVar, get_args, get_origin

from typing_extensions import NotRequired, Required, get_type_hints, is_typeddict

PRIMITIVES = (str, int, float, bool, type(None))
"""The types that are their own JSON form. Most values have one, so checks of other types start with these."""
_WRAPPERS = (Annotated, Required, NotRequired, typing.Final)
_SEQUENCES = (Sequence, MutableSequence, Collection, Iterable)


def resolve(annotation: Any, module: dict[str, Any], local: dict[str, Any]) -> Any:
    """Evaluate an annotation. Return `Any` if it is missing, or names something that does not exist yet."""
    if annotation is inspect.Parameter.empty:
        return Any
    # Evaluation is slow, and would return a plain class as it is.
    if type(annotation) is type:
        return annotation
    holder = types.SimpleNamespace(__annotations__={"hint": annotation})
    try:
        return get_type_hints(holder, module, local, include_extras=True)["hint"]
    except Exception:  # An annotation is an arbitrary expression.
        return Any


def members(hint: Any, seen: tuple[Any, ...] = ()) -> list[Any]:
    """Return the alternatives of an annotation other than `None`, without aliases and qualifiers."""
    origin = get_origin(hint)
    if hint is None or hint is type(None) or hint in seen:
        return []
    if origin in (typing.Union, types.UnionType):
        return [member for each in get_args(hint) for member in members(each, seen)]
    if origin is typing.Literal:
        return list(dict.fromkeys(type(each) for each in get_args(hint) if each is not None))
    if origin in _WRAPPERS:
        return members(get_args(hint)[0], seen)
    if type(hint).__name__ == "TypeAliasType":
        return members(hint.__value__, (*seen, hint))
    if isinstance(hint, typing.NewType):
        return members(hint.__supertype__, seen)
    return [hint]


def class_of(hint: Any) -> type:
    """Return the class that one alternative names, or `object` if it allows anything."""
    named = get_origin(hint) or hint
    return named if isinstance(named, type) and named is not Any else object


def sole(hint: Any, fits: Callable[[type], bool] = lambda _: True) -> Any:
    """Return the only alternative that fits, or `Any` if there is none or more than one."""
    found = [each for each in members(hint) if fits(class_of(each))]
    return found[0] if len(found) == 1 else Any


def sequence_hint(hint: Any) -> Any:
    """Return the alternative that describes a list or tuple."""
    return sole(hint, lambda kind: issubclass(kind, list | tuple) or kind in _SEQUENCES)


def mapping_hint(hint: Any) -> Any:
    """Return the alternative that describes a dictionary."""
    return sole(hint, lambda kind: issubclass(kind, Mapping))


def item_hints(hint: Any, count: int) -> list[Any]:
    """Return the annotation of each item of a sequence or set."""
    kind, args = class_of(hint), list(get_args(hint))
    if hasattr(kind, "_fields"):
        args = list(field_hints(hint).values())
    elif not issubclass(kind, tuple) or args[-1:] == [...]:
        args = args[:1] * count
    return args if len(args) == count else [Any] * count


def entry_hints(hint: Any) -> tuple[Any, Any, dict[str, Any]]:
    """Return the annotations of a mapping's keys, of its values, and of the values of particular keys."""
    if is_typeddict(class_of(hint)):
        return str, Any, field_hints(hint)
    key, value, *_ = (*get_args(hint), Any, Any)
    return key, value, {}


def is_model(kind: type) -> bool:
    """Return whether a class is a pydantic 2 model, without importing pydantic."""
    return hasattr(kind, "model_construct") and hasattr(kind, "model_fields")


def is_record(kind: type) -> bool:
    """Return whether a class is defined by its fields."""
    return dataclasses.is_dataclass(kind) or is_model(kind) or hasattr(kind, "__attrs_attrs__")


def field_hints(hint: Any) -> dict[str, Any]:
    """Return the annotations of a record, named tuple or typed dictionary."""
    kind: Any = class_of(hint)
    if is_model(kind):
        return {name: field.annotation for name, field in kind.model_fields.items()}
    arguments = dict(zip(getattr(kind, "__parameters__", ()), get_args(hint), strict=False))
    for base in (each for heir in kind.__mro__ for each in vars(heir).get("__orig_bases__", ())):
        inherited = [_substitute(each, arguments) for each in get_args(base)]
        arguments = (
            dict(zip(getattr(get_origin(base), "__parameters__", ()), inherited, strict=False)) | arguments
        )
    hints = {}
    for base in reversed(kind.__mro__):
        module = getattr(sys.modules.get(base.__module__), "__dict__", {})
        for name, annotation in inspect.get_annotations(base).items():
            hints[name] = _substitute(resolve(annotation, module, {base.__name__: base}), arguments)
    return hints


def _substitute(hint: Any, arguments: Mapping[Any, Any]) -> Any:
    if isinstance(hint, TypeVar):
        return arguments.get(hint, Any)
    if arguments and get_origin(hint) and (parameters := getattr(hint, "__parameters__", ())):
        return hint[tuple(arguments.get(each, Any) for each in parameters)]
    return hint


def lineage(kind: type) -> set[str]:
    """Return `PACKAGE.Class` for a class and its bases, to recognize a type without importing it."""
    return {f"{str(base.__module__).partition('.')[0]}.{base.__name__}" for base in kind.__mro__}
