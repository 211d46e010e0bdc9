"""Rebuilds a value from the JSON of `encoding` and its annotation.

A tag selects only a standard type or a class that the annotation allows, so a result cannot cause an import.
"""

import dataclasses
import inspect
import json
from collections import abc
from collections.abc import Iterator
from contextlib import suppress
from enum import Enum
from types import GenericAlias
from typing import Any, ClassVar, get_args, get_origin

from typing_extensions import is_typeddict

from .._common.types import Json
from .encoding import COLLECTIONS, SCALARS, TAG, Encoder, name_of, scalar_of
from .hints import (
    PRIMITIVES,
    class_of,
    entry_hints,
    field_hints,
    is_model,
    is_record,
    item_hints,
    mapping_hint,
    members,
    sequence_hint,
    sole,
)

_STANDARD: tuple[type, ...] = (*(each.kind for each in SCALARS), *COLLECTIONS, int, float)
_JSON = (str, int, float, list, tuple, abc.Mapping)
_ABSTRACT = (object, abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable, abc.Set, abc.MutableSet)


def decode(form: Any, hint: Any) -> Any:
    """Return the value that `form` stands for. Raises any exception if it does not fit the annotation."""
    if type(form) in PRIMITIVES and (hint is type(form) or hint is Any):
        return form
    if isinstance(form, dict) and TAG in form:
        return _build(form["value"], _tagged_hint(form[TAG], hint))
    if form is None and (sole(hint) is not hint or not _is_built(class_of(hint))):
        return None
    if _is_built(class_of(sole(hint))):
        return _build(form, sole(hint))
    if isinstance(form, list):
        return _sequence(form, sequence_hint(hint))
    if isinstance(form, dict):
        key_hint, value_hint, named = entry_hints(mapping_hint(hint))
        return {_key(key, key_hint): decode(item, named.get(key, value_hint)) for key, item in form.items()}
    kinds = [class_of(each) for each in members(hint)]
    for kind in kinds:
        if issubclass(kind, Enum) and type(form) not in kinds:
            with suppress(ValueError):
                return kind(form)
    return form


def _is_built(kind: type) -> bool:
    return issubclass(kind, Enum) or kind in COLLECTIONS or is_record(kind) or scalar_of(kind) is not None


def _tagged_hint(name: str, hint: Any) -> Any:
    for member in members(hint):
        if name_of(class_of(member)) == name:
            return member
    for kind in (*_STANDARD, *(kind for each in members(hint) for kind in _subclasses(class_of(each)))):
        if name_of(kind) == name:
            return GenericAlias(kind, get_args(sole(hint))) if kind in COLLECTIONS else kind
    raise ValueError(f"the return annotation does not name {name}")


def _subclasses(kind: type) -> Iterator[type]:
    if kind is not object:
        subclasses: list[type] = type.__subclasses__(kind)
        for subclass in subclasses:
            yield subclass
            yield from _subclasses(subclass)


def _build(form: Any, hint: Any) -> Any:
    kind: Any = class_of(hint)
    if issubclass(kind, Enum):
        matches = (each for each in kind if Encoder().encode(each.value, Any, each.name) == form)
        return next(matches) if isinstance(form, list | dict) else kind(decode(form, Any))
    if scalar := scalar_of(kind):
        return scalar.read(form if isinstance(form, str) else json.dumps(form))
    if kind in (int, float):
        return kind(form)
    if kind in COLLECTIONS and isinstance(form, list):
        return kind(_items(form, hint))
    hints = field_hints(hint)
    if getattr(kind, "__pydantic_root_model__", False):
        return kind.model_construct(decode(form, hints["root"]))
    if not (is_record(kind) and isinstance(form, dict)) or any(name.startswith("__") for name in form):
        raise ValueError(f"the value is not a {kind.__qualname__}")
    fields = {name: decode(item, hints.get(name, Any)) for name, item in form.items()}
    return _model(kind, fields) if is_model(kind) else _record(kind, fields)


def _items(form: list[Any], hint: Any) -> list[Any]:
    return [decode(item, each) for item, each in zip(form, item_hints(hint, len(form)), strict=True)]


def _sequence(form: list[Any], hint: Any) -> Any:
    kind, items = class_of(hint), _items(form, hint)
    if hasattr(kind, "_fields"):
        return kind(*items)
    return tuple(items) if kind is tuple else items


def _key(name: str, hint: Any) -> Any:
    """Rebuild a dictionary's key, which is JSON text unless its form is a string."""
    kinds = [class_of(each) for each in members(hint)]
    if name.startswith(f'{{"{TAG}":'):
        return decode(json.loads(name), hint)
    if str in kinds or object in kinds:
        return name
    if kinds and all(issubclass(kind, int | float | tuple) for kind in kinds):
        return decode(json.loads(name), hint)
    try:
        return decode(name, hint)
    except ValueError:
        return decode(json.loads(name), hint)


# Both skip validators and initializers, because a second pass through them may alter the fields.
def _model(kind: Any, fields: Json) -> Any:
    private = {name: fields.pop(name) for name in kind.__private_attributes__ if name in fields}
    _require(kind, [name for name, field in kind.model_fields.items() if field.is_required()], fields)
    if kind.model_config.get("use_enum_values"):
        fields = _without_enums(fields)
    model = kind.model_construct(**fields)
    for name, value in private.items():
        setattr(model, name, value)
    return model


def _without_enums(value: Any) -> Any:
    if type(value) is dict:
        return {_without_enums(key): _without_enums(item) for key, item in value.items()}
    if type(value) in (list, tuple, *COLLECTIONS):
        return type(value)(map(_without_enums, value))
    return value.value if isinstance(value, Enum) else value


def _record(kind: Any, fields: Json) -> Any:
    record = object.__new__(kind)
    if dataclasses.is_dataclass(kind):
        for field in dataclasses.fields(kind):
            if field.default is not dataclasses.MISSING:
                fields.setdefault(field.name, field.default)
            elif field.name not in fields and field.default_factory is not dataclasses.MISSING:
                fields[field.name] = field.default_factory()
        _require(kind, [field.name for field in dataclasses.fields(kind) if field.init], fields)
    else:
        _require(kind, [field.name for field in kind.__attrs_attrs__ if field.init], fields)
    for name, value in fields.items():
        object.__setattr__(record, name, value)
    return record


def _require(kind: Any, names: list[str], fields: Json) -> None:
    if missing := [name for name in names if name not in fields]:
        raise ValueError(f"the value lacks {', '.join(missing)} of {kind.__qualname__}")


def undecodable(hint: Any, seen: tuple[Any, ...] = ()) -> type | None:
    """Return a class in an annotation of which no value can be rebuilt."""
    if hint in PRIMITIVES:
        return None
    for member in members(hint):
        kind = class_of(member)
        if member in seen or get_origin(member) is ClassVar:
            continue
        if hasattr(kind, "get_secret_value") or not _may_be_decodable(kind):
            return kind
        has_fields = is_record(kind) or is_typeddict(kind) or hasattr(kind, "_fields")
        for inner in field_hints(member).values() if has_fields else get_args(member):
            if found := undecodable(inner, (*seen, member)):
                return found
    return None


def _may_be_decodable(kind: type) -> bool:
    if _is_built(kind) or issubclass(kind, _JSON) or kind in _ABSTRACT:
        return True
    if kind.__module__ == "collections.abc":
        return False
    # An interface or a base class can stand for records, and a type such as `EmailStr` for a plain value.
    is_interface = inspect.isabstract(kind) or getattr(kind, "_is_protocol", False)
    is_marker = hasattr(kind, "__get_pydantic_core_schema__")
    return is_interface or is_marker or any(map(is_record, _subclasses(kind)))
