"""Queries that ask a connection whether a table is protected. They need no privileges on our schema."""

from collections.abc import Iterable

from .database import IDENTITY

_FIND_PROTECTED = f"""
    SELECT tgrelid::regclass::text, {IDENTITY} FROM pg_catalog.pg_trigger
    WHERE starts_with(tgname, 'ringfence_record') AND tgrelid IN ({{}}) LIMIT 1"""
# Hexadecimal text needs no quoting, and the drivers have different placeholders.
_TABLE = "to_regclass(convert_from(decode('{}', 'hex'), 'UTF8'))"


def regclass_of(name: str) -> str:
    return _TABLE.format(name.encode().hex())


def protected_among(names: Iterable[str]) -> str:
    """Return a query for one of these tables that is protected, and for the identity of its database."""
    return _FIND_PROTECTED.format(", ".join(map(regclass_of, names)))
