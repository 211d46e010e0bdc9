"""Stops a protected handler's writes through other connections, which the database would take for a person's.

The check precedes the statement, which could otherwise commit at once or wait for the guard's own locks.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field

from ..._common.log import guard_log as log
from ...errors import ConfigurationError
from .advisory_locks import unlocks
from .confinement import written_tables
from .database import IDENTITY

REMEDY = "write through the connection or session that the guard uses, or after the commit"

# The second connection resolves the names with its own search path, and needs no privileges on our schema.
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


@dataclass
class Watch:
    """One run of a protected handler. `connection` is the driver's connection that the guard uses."""

    connection: object
    is_own_database: Callable[[str], bool]
    has_own_write: bool = False
    has_second_statement: bool = False
    has_second_lock: bool = False
    has_ended: bool = False
    error: ConfigurationError | None = None
    checked_tables: set[str] = field(default_factory=set)

    def query_for(self, connection: object, statement: str) -> str | None:
        """Return a query for the protected tables that `statement` writes to, if it needs that check."""
        if connection is self.connection:
            self.has_own_write = self.has_own_write or bool(written_tables(statement))
            return None

        self.has_second_statement = True
        self.has_second_lock = self.has_second_lock or unlocks(statement)
        return protected_among(tables) if (tables := written_tables(statement)) else None

    def reject_if_found(self, row: Sequence[str] | None) -> None:
        """Take the result of that query."""
        if not row or not self.is_own_database(row[1]):
            log.debug("a write through a second connection passes, because its tables are not protected")
            return

        self.error = ConfigurationError(
            f"the handler tried to write to the protected table {row[0]} through a second connection, "
            f"which the guard cannot check or roll back; {REMEDY}"
        )
        raise self.error


_WATCH: ContextVar[Watch | None] = ContextVar("ringfence_watch", default=None)


@contextmanager
def watching(watch: Watch | None) -> Iterator[None]:
    """Check the statements of this context, or with `None`, exempt them from an enclosing watch."""
    token = _WATCH.set(watch)
    try:
        yield
    finally:
        _WATCH.reset(token)
        if watch:
            # A task that outlives the handler keeps a copy of its context.
            watch.has_ended = True
            if watch.error:  # The handler may have caught it.
                raise watch.error


def current_watch() -> Watch | None:
    watch = _WATCH.get()
    return watch if watch and not watch.has_ended else None
