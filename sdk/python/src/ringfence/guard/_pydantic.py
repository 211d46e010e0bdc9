"""The command for a body that Pydantic has validated."""

from collections.abc import Mapping
from typing import Any

from pydantic import BaseModel, RootModel
from pydantic_core import to_jsonable_python


def to_command(value: Any, partial: bool) -> Any:
    """Convert to JSON. With `partial`, omit unset fields, which a PATCH does not treat like their defaults.

    `model_dump` would mask secrets and drop excluded fields, giving different writes one fingerprint.
    It also orders sets differently in each process.
    """
    if isinstance(value, RootModel):
        return to_command(value.root, partial)
    if isinstance(value, BaseModel):
        aliases = {name: field.alias for name, field in type(value).model_fields.items()}
        kept = ((name, item) for name, item in value if not partial or name in value.model_fields_set)
        return {aliases.get(name) or name: to_command(item, partial) for name, item in kept}
    if hasattr(value, "get_secret_value"):
        return to_command(value.get_secret_value(), partial)
    if isinstance(value, set | frozenset):
        return sorted((to_command(item, partial) for item in value), key=repr)
    if isinstance(value, list | tuple):
        return [to_command(item, partial) for item in value]
    if isinstance(value, Mapping):
        value = {key: to_command(item, partial) for key, item in value.items()}
    return value if type(value) is str else to_jsonable_python(value)
