"""Checks that the protocols share."""

from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any

from .._common.rejection import Rejection
from .._route.operations import READ


def invalid(detail: str, field: str | None = None) -> Rejection:
    return Rejection("invalid_field", detail, field=field)


def require_members(names: Iterable[str], known: Collection[str]) -> None:
    """A server could take its operation from any other member, such as the ID of a persisted query."""
    if unknown := sorted({*names} - {*known}):
        detail = f"the guard cannot check a request with {unknown[0][:100]!r}; send only {', '.join(known)}"
        raise Rejection("unknown_field", detail, field=unknown[0][:100])


def operation_of_body(body: Any, operation_of: Callable[[Any], Mapping[str, Any]]) -> Mapping[str, Any]:
    """Return the operation of one message, or of a batch."""
    if not isinstance(body, list):
        return operation_of(body)
    if not body or any(operation_of(message) != READ for message in body):
        raise invalid("a batch can only have reads; send each other operation in its own request")
    return READ


def wrong_method(method: str) -> Rejection:
    return Rejection("forbidden", f"this {method} is closed to agents; send a POST", field="operation")
