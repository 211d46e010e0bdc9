"""The fingerprint that identifies a command. See docs/reference/fingerprint.md."""

import hashlib
from typing import Any

import rfc8785

__all__ = ["InexactNumberError", "fingerprint"]

_MAX_EXACT = 2**53 - 1


class InexactNumberError(ValueError):
    """A number that JSON implementations would not all read alike."""


def fingerprint(tenant: str, resource: str, action: str, command: Any) -> str:
    """Return `sha256:HEX` for a command. Raise `ValueError` if the command is not exact JSON."""
    _check_numbers(command)
    canonical = rfc8785.dumps({"tenant": tenant, "resource": resource, "action": action, "command": command})
    return "sha256:" + hashlib.sha256(b"ringfence/fingerprint/1\n" + canonical).hexdigest()


def _check_numbers(value: object) -> None:
    if isinstance(value, dict):
        value = list(value.values())
    if isinstance(value, list | tuple):
        for item in value:
            _check_numbers(item)
    elif isinstance(value, int | float) and abs(value) > _MAX_EXACT:
        raise InexactNumberError("a number in the command exceeds 2^53 - 1; send it as a string")
