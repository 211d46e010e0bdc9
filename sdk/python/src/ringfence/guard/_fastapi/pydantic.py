"""The command for a body that Pydantic has validated."""

import dataclasses
import json
from collections import deque
from collections.abc import Iterator, Mapping
from typing import Any, get_args, get_origin

from pydantic import BaseModel, RootModel
from pydantic_core import to_jsonable_python

from .._common.rejection import Json
from .._route.command import Secret

_SCALARS = (str, int, bool, type(None))


def to_command(value: Any, partial: bool) -> Any:
    """Convert to JSON. With `partial`, omit unset fields, which a PATCH does not treat like their defaults.

    `model_dump` would mask secrets and drop excluded fields, giving different writes one fingerprint.
    It also orders sets differently in each process.
    """
    if type(value) in _SCALARS:
        return value
    if isinstance(value, RootModel):
        return to_command(value.root, partial)
    if hasattr(value, "get_secret_value"):
        secret = to_command(value.get_secret_value(), partial)
        text = Secret(secret if isinstance(secret, str) else json.dumps(secret, sort_keys=True))
        text.plain = secret
        return text
    if (members := _members(value, partial)) is not None:
        return {name: to_command(item, partial) for name, item in members.items()}
    if isinstance(value, set | frozenset):
        return sorted((to_command(item, partial) for item in value), key=repr)
    if isinstance(value, list | tuple | deque):
        return [to_command(item, partial) for item in value]
    return to_jsonable_python(value)


def explicit_nulls(value: Any, path: tuple[str | int, ...] = ()) -> Iterator[list[str | int]]:
    """Yield the path of each `null` that only `model_fields_set` tells from an absent field."""
    if type(value) in _SCALARS:
        return
    if isinstance(value, RootModel):
        yield from explicit_nulls(value.root, path)
    elif isinstance(value, list | tuple | deque):
        for index, item in enumerate(value):
            yield from explicit_nulls(item, (*path, index))
    elif members := _members(value, partial=True):
        fields = type(value).model_fields if isinstance(value, BaseModel) else {}
        optional = {field.alias or name for name, field in fields.items() if field.default is None}
        for name in sorted(members):
            if members[name] is None and name in optional:
                yield [*path, name]
            yield from explicit_nulls(members[name], (*path, name))


def _members(value: Any, partial: bool) -> Json | None:
    if isinstance(value, BaseModel):
        aliases = {name: field.alias for name, field in type(value).model_fields.items()}
        kept = ((name, item) for name, item in value if not partial or name in value.model_fields_set)
        return {aliases.get(name) or name: item for name, item in kept}
    if dataclasses.is_dataclass(value):
        fields = getattr(value, "__pydantic_fields__", {})
        aliases = {name: field.serialization_alias for name, field in fields.items()}
        return {
            aliases.get(each.name) or each.name: getattr(value, each.name)
            for each in dataclasses.fields(value)
        }
    if isinstance(value, Mapping):
        return {_key(key): item for key, item in value.items()}
    return None


def _key(key: Any) -> str:
    plain = key.get_secret_value() if hasattr(key, "get_secret_value") else key
    return str(next(iter(to_jsonable_python({plain: None}))))


def models_in(annotation: Any) -> Iterator[type[BaseModel]]:
    """Yield the models in an annotation such as `list[Item] | None`."""
    if isinstance(annotation, type) and not get_origin(annotation) and issubclass(annotation, BaseModel):
        yield annotation
    for argument in get_args(annotation):
        yield from models_in(argument)


def is_secret(annotation: Any) -> bool:
    return hasattr(get_origin(annotation) or annotation, "get_secret_value") or any(
        map(is_secret, get_args(annotation))
    )


def names_of(name: str, field: Any) -> set[str]:
    """Return the names under which a request may send a field."""
    aliases = getattr(field.validation_alias, "choices", [field.validation_alias])
    first_steps = (getattr(alias, "path", [alias])[0] for alias in aliases)
    return {each for each in (name, field.alias, *first_steps) if isinstance(each, str)}


def secret_names(annotation: Any, seen: frozenset[type] = frozenset()) -> Iterator[str]:
    for model in set(models_in(annotation)) - seen:
        for name, field in model.model_fields.items():
            yield from names_of(name, field) if is_secret(field.annotation) else ()
            yield from secret_names(field.annotation, seen | {model})
