"""Queries that ask a connection whether a table is protected. They need no privileges on our schema."""

from collections.abc import Iterable

from .database import IDENTITY
from .statements import literal

_FIND_PROTECTED = f"""
    SELECT tgrelid::regclass::text, {IDENTITY} FROM pg_catalog.pg_trigger
    WHERE starts_with(tgname, 'ringfence_record') AND tgrelid IN ({{}}) LIMIT 1"""


def regclass_of(name: str) -> str:
    return f"to_regclass({literal(name)})"


def protected_among(names: Iterable[str]) -> str:
    """Return a query for one of these tables that is protected, and for the identity of its database."""
    return _FIND_PROTECTED.format(", ".join(map(regclass_of, names)))
