"""Converts the arguments and results of run-once functions to JSON that tells different values apart.

A value that is JSON already stays as it is. Any other value gets its usual JSON form if its annotation names
its class, and otherwise `{TAG: CLASS, "value": FORM}`. A serializer such as pydantic's would mask secrets,
skip excluded fields and give two classes with the same fields the same form.
"""

import base64
import dataclasses
import functools
import hashlib
import ipaddress
import json
from collections import deque
from collections.abc import Callable, Collection, Mapping, Set
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from pathlib import Path, PurePath
from types import MappingProxyType
from typing import Any, NamedTuple
from uuid import UUID

from .._common.types import Json
from .hints import (
    PRIMITIVES,
    class_of,
    entry_hints,
    field_hints,
    is_model,
    is_record,
    item_hints,
    lineage,
    mapping_hint,
    sequence_hint,
    sole,
)
from .upgrade import STORED_NAMES

TAG = "$python"
MAX_EXACT = 2**53 - 1
URLS = {"pydantic._BaseUrl", "pydantic._BaseMultiHostUrl", "pydantic_core.Url", "pydantic_core.MultiHostUrl"}
COLLECTIONS: tuple[type, ...] = (set, frozenset, deque)


class Scalar(NamedTuple):
    """A class whose values are written as text."""

    kind: type
    write: Callable[[Any], str]
    read: Callable[[Any], Any]


def _write_bytes(value: bytes) -> str:
    return base64.b64encode(value).decode()


def _write_duration(value: timedelta) -> str:
    seconds, micros = divmod(abs(value) // timedelta(microseconds=1), 1_000_000)
    return f"{'-' * (value.days < 0)}PT{seconds}{f'.{micros:06}' if micros else ''}S"


def _read_duration(text: str) -> timedelta:
    return timedelta(microseconds=int(Decimal(text.replace("PT", "").removesuffix("S")) * 1_000_000))


# The first match applies, so a subclass comes before its base.
SCALARS = (
    Scalar(
        datetime, lambda value: value.isoformat(), lambda s: datetime.fromisoformat(s.replace("Z", "+00:00"))
    ),
    Scalar(date, date.isoformat, date.fromisoformat),
    Scalar(time, time.isoformat, time.fromisoformat),
    Scalar(timedelta, _write_duration, _read_duration),
    Scalar(bytes, _write_bytes, lambda text: base64.b64decode(text, validate=True)),
    Scalar(bytearray, _write_bytes, lambda text: bytearray(base64.b64decode(text, validate=True))),
    *(Scalar(kind, str, kind) for kind in (Decimal, Fraction, UUID, Path, PurePath, complex)),
    *(Scalar(kind, str, kind) for kind in (ipaddress.IPv4Interface, ipaddress.IPv6Interface)),
    *(Scalar(kind, str, kind) for kind in (ipaddress.IPv4Address, ipaddress.IPv6Address)),
    *(Scalar(kind, str, kind) for kind in (ipaddress.IPv4Network, ipaddress.IPv6Network)),
)


class Unencodable(ValueError):
    """A value that has no faithful JSON form. The message names where it is."""


def scalar_of(kind: type) -> Scalar | None:
    found = next((each for each in SCALARS if issubclass(kind, each.kind)), None)
    return found or (Scalar(kind, str, kind) if URLS & lineage(kind) else None)


def name_of(kind: type) -> str:
    """Return a class's name in a tag."""
    if kind.__module__ in ("builtins", "__main__", "__mp_main__") or any(kind is s.kind for s in SCALARS):
        return kind.__qualname__
    name = f"{kind.__module__}.{kind.__qualname__}"
    return STORED_NAMES.get(name, name)


def digest(encoded: Any) -> str:
    return "sha256:" + hashlib.sha256(_sorted_text(encoded).encode()).hexdigest()


def _sorted_text(encoded: Any) -> str:
    return json.dumps(encoded, sort_keys=True, separators=(",", ":"))


@dataclasses.dataclass(frozen=True)
class Encoder:
    is_result: bool = False
    """Whether the value is read back, so that it needs all of its fields and cannot hold a secret."""
    tags: bool = True

    def encode(self, value: Any, hint: Any, path: str) -> Any:
        """Return the JSON form of the value at `path`. Raises `Unencodable`."""
        try:
            return self._encode(value, hint, path)
        except RecursionError:
            raise Unencodable(f"{path} contains itself, or is nested too deeply") from None

    def _encode(self, value: Any, hint: Any, path: str) -> Any:
        kind = type(value)
        if value is None or isinstance(value, str | int | float):
            return self._primitive(value, path)
        if isinstance(value, list | tuple):
            return self._items(value, sequence_hint(hint), path)
        # The items of a dictionary with `getlist` show only one of each key's values.
        if isinstance(value, dict | MappingProxyType) and not hasattr(kind, "getlist"):
            return self._entries(value, mapping_hint(hint), path)
        declared = class_of(sole(hint))
        if isinstance(value, Enum):
            return self._tagged(kind, self._encode(value.value, Any, path), declared is kind)
        if scalar := scalar_of(kind):
            return self._tagged(scalar.kind, scalar.write(value), scalar_of(declared) == scalar)
        if isinstance(value, set | frozenset | deque):
            items = self._items(value, sole(hint), path)
            ordered = sorted(items, key=_sorted_text) if isinstance(value, Set) else items
            return self._tagged(kind, ordered, declared is kind)
        if is_record(kind):
            # For pydantic, `Page[Order]` is a subclass of `Page`, yet `Page(...)` satisfies it.
            generic = getattr(declared, "__pydantic_generic_metadata__", {}).get("origin")
            is_declared = kind in (declared, generic)
            return self._tagged(
                kind, self._record(value, sole(hint) if is_declared else kind, path), is_declared
            )
        if hasattr(kind, "get_secret_value") and not self.is_result:
            return digest(self._encode(value.get_secret_value(), Any, path))
        raise Unencodable(f"{path} is of type {kind.__qualname__}, which has no faithful JSON form")

    def _tagged(self, kind: type, form: Any, is_declared: bool = False) -> Any:
        return form if is_declared or not self.tags else {TAG: name_of(kind), "value": form}

    def _primitive(self, value: str | float | None, path: str) -> Any:
        # This also reduces an instance of a subclass, such as a `StrEnum`, to its value.
        plain: Any = value if type(value) in PRIMITIVES else json.loads(json.dumps(value))
        if isinstance(value, str):
            try:
                value.encode()
            except UnicodeEncodeError:
                raise Unencodable(f"{path} is not valid Unicode") from None
        elif plain is not None and not abs(plain) <= MAX_EXACT:
            if not self.tags:
                raise Unencodable(f"{path} is a number that JSON cannot hold exactly; convert it to a string")
            return self._tagged(type(plain), repr(plain))
        return plain

    def _items(self, items: Collection[Any], hint: Any, path: str) -> list[Any]:
        pairs = enumerate(zip(items, item_hints(hint, len(items)), strict=True))
        return [self._encode(item, declared, f"{path}[{index}]") for index, (item, declared) in pairs]

    def _entries(self, entries: Mapping[Any, Any], hint: Any, path: str) -> Json:
        key_hint, value_hint, named = entry_hints(hint)
        encoded: Json = {}
        for key, value in entries.items():
            form = key if type(key) in (int, float) else self._encode(key, key_hint, f"a key of {path}")
            name = form if isinstance(form, str) else _sorted_text(form)
            if name in encoded or name == TAG or (isinstance(key, tuple) and sequence_hint(key_hint) is Any):
                raise Unencodable(f"{path} has the key {name!r}, which is ambiguous in JSON")
            encoded[name] = self._encode(value, named.get(name, value_hint), f"{path}[{name!r}]")
        return encoded

    def _record(self, value: Any, hint: Any, path: str) -> Any:
        hints, kind = field_hints(hint), type(value)
        fields = self._model_fields(value) if is_model(kind) else _attributes(value)
        if getattr(kind, "__pydantic_root_model__", False):
            if len(fields) > 1:
                raise Unencodable(f"{path} is a root model with private attributes")
            return self._encode(value.root, hints["root"], path)
        return {name: self._encode(v, hints.get(name, Any), f"{path}.{name}") for name, v in fields.items()}

    def _model_fields(self, model: Any) -> Json:
        fields = {}
        for name, field in type(model).model_fields.items():
            value = getattr(model, name)
            default = field.default_factory() if field.default_factory in (list, dict, set) else field.default
            # A function can tell a field that was left out from one that was set to its default.
            if self.is_result or name in model.model_fields_set or value != default:
                fields[name] = value
        return {**(model.model_extra or {}), **fields, **(model.__pydantic_private__ or {})}


def _attributes(record: Any) -> Json:
    """Return the fields of a dataclass or attrs instance, and whatever else its initializer stored."""
    kind = type(record)
    declared = dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else kind.__attrs_attrs__
    names = [field.name for field in declared if hasattr(record, field.name)]
    for name in getattr(record, "__dict__", ()):
        if not (name.startswith("__") or isinstance(getattr(kind, name, None), functools.cached_property)):
            names.append(name)
    return {name: getattr(record, name) for name in names}
