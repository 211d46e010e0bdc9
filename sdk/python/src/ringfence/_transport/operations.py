"""Finds an operation by its key, and names it in an error."""

from .._common.types import Json
from ..errors import Error
from .session import Session


async def find(session: Session, key: str) -> Json | None:
    """Return the caller's operation with a key."""
    found = [operation async for operation in session.pages("/v1/operations", key=key)]
    return found[0] if found else None


def error_about(operation: Json, kind: type[Error], message: str, code: str | None = None) -> Error:
    error = kind(f"operation {operation['id']} {message}", code=code, problem={"operation": operation["id"]})
    error.key = operation.get("key")
    return error
