"""Stops a protected handler's changes in other sessions, which a dependency would commit unchecked later.

Such a change sends no statement while the handler runs, so no tag can stop it. A flush would
reveal it, but could also fail for a harmless row, such as a log entry that refers to an uncommitted one.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextlib import asynccontextmanager
from typing import Any, NamedTuple

from sqlalchemy import Table, inspect
from sqlalchemy.orm import RelationshipDirection, Session
from sqlalchemy.util import greenlet_spawn

from ..._common.log import guard_log as log
from ...errors import ConfigurationError
from .database import Database
from .protected_names import protected_among
from .request_state import current_request
from .tags import REMEDY, Watch
from .translated_tables import quoted_name

_PROTECTED_NAMES = """
    SELECT coalesce(array_agg(relname::text), '{}') FROM pg_catalog.pg_trigger, pg_catalog.pg_class AS class
    WHERE starts_with(tgname, 'ringfence_record') AND class.oid = tgrelid
        AND CAST(%s AS jsonb) @> to_jsonb(relname::text)"""

Transact = Callable[..., Awaitable[Any]]
"""Runs a function of a `Database`."""


class _Change(NamedTuple):
    session: Session
    tables: Iterable[Any]
    values: object
    """Keeps the objects alive whose IDs identify the change."""


@asynccontextmanager
async def rejecting_pending_changes(
    watch: Watch, db: Database, on_own_connection: Transact
) -> AsyncIterator[None]:
    # A dependency's own changes, such as the time of a login, are not part of the write.
    earlier = _pending_changes(db)

    async def check(transact: Transact) -> None:
        changes = [change for key, change in _pending_changes(db).items() if key not in earlier]
        try:
            if (table := await _protected_table(changes, watch, transact, db.is_async)) is not None:
                raise ConfigurationError(
                    f"the handler changed the protected table {table.fullname} in a second session, "
                    f"whose commit the guard cannot check; {REMEDY}"
                )
        except Exception:
            # A dependency may commit even after an error.
            for change in changes:
                change.session.expunge_all()
            raise

    try:
        yield
    except Exception:
        await check(on_own_connection)  # The handler's transaction may have failed.
        raise
    await check(lambda work: work(db))


def _pending_changes(db: Database) -> dict[object, _Change]:
    request, own = current_request(), getattr(db.native, "sync_session", db.native)
    sessions = [each for each in request.sessions if each is not own] if request else []
    return {key: change for session in sessions for key, change in _changes_in(session)}


def _changes_in(session: Session) -> Iterator[tuple[object, _Change]]:
    for state in map(inspect, (*session.new, *session.deleted)):
        yield state, _Change(session, state.mapper.tables, None)

    for state in map(inspect, (*session.new, *session.dirty)):
        for attribute in state.attrs:
            if (history := attribute.history).has_changes():
                key = (state, attribute.key, *map(id, (*history.added, *history.deleted)))
                yield key, _Change(session, _tables_of(state.mapper, attribute.key), history)


def _tables_of(mapper: Any, attribute: str) -> Iterable[Any]:
    link = mapper.relationships.get(attribute)
    if link is None or link.direction is RelationshipDirection.MANYTOONE:
        return list(mapper.tables)
    return list(link.mapper.tables) if link.secondary is None else [link.secondary]


async def _protected_table(
    changes: list[_Change], watch: Watch, transact: Transact, can_await: bool
) -> Table | None:
    pairs = {(each.session, table) for each in changes for table in each.tables if isinstance(table, Table)}
    if not pairs:
        return None

    # Another task may be using its session, so that gets a query only for a name that is protected here.
    names = await transact(lambda db: db.value(_PROTECTED_NAMES, [table.name for _, table in pairs]))
    for session, table in pairs:
        if table.name in names and await _is_protected(session, table, watch, can_await):
            return table
    log.debug("the changes in a second session pass, because their tables are not protected")
    return None


async def _is_protected(session: Session, table: Table, watch: Watch, can_await: bool) -> bool:
    """Ask the session itself, which may use another database or schema."""

    def ask() -> bool:
        connection = session.connection(bind_arguments={"clause": table})
        name = quoted_name(connection.schema_for_object(table), table.name)
        row = connection.exec_driver_sql(protected_among([name])).first()
        return row is not None and watch.is_own_database(row[1])

    dialect = session.get_bind(clause=table).dialect
    if dialect.name != "postgresql":
        return False
    if not dialect.is_async:
        return ask()
    return await greenlet_spawn(ask) if can_await else True
