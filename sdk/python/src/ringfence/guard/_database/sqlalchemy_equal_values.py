"""Shows the database the rows in which a handler has assigned only the values that were already there.

SQLAlchemy sends no UPDATE for such a row. If two runs read a stock of 10 and each saved 9, the second would
pass unchecked. An update that changes nothing is enough for the triggers to check the row's read position.
"""

from collections import defaultdict
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any

from sqlalchemy import Column, Connection, Table, bindparam, event, inspect
from sqlalchemy.orm import Mapper, RelationshipDirection, Session

from ..._common.log import guard_log as log
from .._common.overrides import overridden
from .protected_names import protected_among
from .translated_tables import quoted_name

# The attribute of a connection whose write checks the read position of each row.
_CHECKS_POSITIONS = "x_ringfence_checks_positions"


def with_position_checks(connection: Connection, checks_positions: bool) -> AbstractContextManager[None]:
    return overridden(connection, **{_CHECKS_POSITIONS: checks_positions})


@contextmanager
def checking_equal_values(session: Session) -> Iterator[None]:
    if event.contains(session, "after_flush", update_skipped_rows):  # An enclosing write listens.
        yield
        return

    event.listen(session, "after_flush", update_skipped_rows)
    try:
        yield
    finally:
        event.remove(session, "after_flush", update_skipped_rows)


def update_skipped_rows(session: Session, _flush: object) -> None:
    """The objects still have their history here, which now includes the changes of every listener."""
    skipped: dict[tuple[Mapper[Any], Column[Any]], list[object]] = defaultdict(list)
    for instance in session.dirty:
        state = inspect(instance)
        for column in _skipped_columns(state):
            skipped[state.mapper, column].append(instance)

    for (mapper, column), instances in skipped.items():
        connection = session.connection(bind_arguments={"mapper": mapper})
        if _is_checked(connection, column.table):
            log.debug("updating %s rows of %s to their own values", len(instances), column.table)
            _update(connection, mapper, column, instances)


def _skipped_columns(state: Any) -> list[Column[Any]]:
    """Return one assigned column of each table in which the flush has left the object's row alone."""
    assigned: list[Any] = []
    updated_tables: set[Table] = set()
    for key in sorted(state.manager.keys() - state.unmodified):
        if (attribute := state.mapper.column_attrs.get(key)) is not None:
            columns = [column for column in attribute.columns if isinstance(column, Column)]
            assigned += columns
            if state.attrs[key].history.has_changes():
                updated_tables.update(column.table for column in columns)
        # A collection has no column in this row, and also changes when another object refers to this one.
        elif (link := state.mapper.relationships.get(key)) is not None:
            is_reference = link.direction is RelationshipDirection.MANYTOONE
            assigned += link.local_columns if is_reference else ()

    by_table = {column.table: column for column in assigned if _is_writable(column)}
    return [column for table, column in by_table.items() if table not in updated_tables]


def _is_writable(column: Column[Any]) -> bool:
    """`merge` also assigns the columns that the database generates."""
    is_generated = column.computed is not None or column.identity is not None
    return isinstance(column.table, Table) and not (column.primary_key or is_generated)


def _is_checked(connection: Connection, table: Table) -> bool:
    """An update of an unprotected table would check nothing, and the guard would reject it."""
    if not getattr(connection, _CHECKS_POSITIONS, False):
        return False
    name = quoted_name(connection.schema_for_object(table), table.name)
    return connection.exec_driver_sql(protected_among([name])).first() is not None


def _update(
    connection: Connection, mapper: Mapper[Any], column: Column[Any], instances: list[object]
) -> None:
    table = column.table
    key_columns: list[Any] = [*table.primary_key] or [it for it in mapper.primary_key if it.table is table]
    keys = {f"ringfence_key_{number}": each for number, each in enumerate(key_columns)}
    if not keys:  # SQLAlchemy never updates such a table.
        return

    # A column with `onupdate` would otherwise get a new value.
    kept = [column, *(each for each in table.columns if each.onupdate is not None)]
    conditions = [each == bindparam(name) for name, each in keys.items()]
    attributes = {name: mapper.get_property_by_column(each).key for name, each in keys.items()}
    rows = [{name: getattr(instance, key) for name, key in attributes.items()} for instance in instances]
    connection.execute(table.update().where(*conditions).values({each: each for each in kept}), rows)
