"""Sends several statements in one round trip, on a connection of psycopg.

psycopg's own `pipeline()` waits for the result of `BEGIN`, and needs a cursor for each statement. A query
with several statements cannot have parameters, so the server would log the response of each rejected write.
"""

import functools
import itertools
from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple

import psycopg
from psycopg import generators
from psycopg.errors import error_from_result
from psycopg.pq import ConnStatus, ExecStatus, PipelineStatus, TransactionStatus

from .._common.overrides import overridden
from .coroutines import entered, resolved, run_blocking
from .statements import Statement, encoded

_NAMES = ("_get_tx_start_command", "_prepared", "lock", "wait")
_PREPARED_NAMES = ("get", "maintain_gen", "maybe_add_to_cache")

Steps = Generator[Any, Any, None]
"""psycopg's form of work that waits for a socket, whether synchronously or not."""


class _Query(NamedTuple):
    """What psycopg needs to count a statement's uses, and to deallocate it with its own."""

    query: bytes
    types: tuple[int, ...] = ()


def is_available(connection: Any) -> bool:
    """Whether `send` works. If not, the guard sends one statement at a time."""
    if not (_has_library_support() and all(hasattr(connection, name) for name in _NAMES)):
        return False
    is_free: bool = connection.pgconn.pipeline_status == PipelineStatus.OFF
    return is_free and all(hasattr(connection._prepared, name) for name in _PREPARED_NAMES)


@functools.cache
def _has_library_support() -> bool:
    return psycopg.capabilities.has_pipeline()


async def send(connection: Any, statements: Sequence[Statement], begins: bool = False) -> None:
    """Run statements up to the first error. `begins` opens a transaction even in autocommit mode."""
    async with entered(connection.lock):
        is_idle = connection.pgconn.transaction_status == TransactionStatus.IDLE
        if is_idle and (begins or not connection.autocommit):
            statements = [Statement(connection._get_tx_start_command().decode()), *statements]
        await resolved(connection.wait(_exchange(connection, statements)))


@contextmanager
def sending_with_commit(connection: Any, statement: Statement) -> Iterator[None]:
    """Make the next commit send a statement first. For an ORM, its failure is that of the commit."""
    plain_commit, is_due = connection.commit, True

    async def commit() -> None:
        nonlocal is_due
        if not is_due:  # An after-commit hook can have a transaction of its own.
            await resolved(plain_commit())
            return
        is_due = False
        try:
            await send(connection, [statement, Statement("COMMIT")])
        except psycopg.Error:
            with suppress(psycopg.Error):  # A failed commit leaves no transaction either.
                await resolved(connection.rollback())
            raise

    is_async = isinstance(connection, psycopg.AsyncConnection)
    with overridden(connection, commit=commit if is_async else lambda: run_blocking(commit())):
        yield


def _exchange(connection: Any, statements: Sequence[Statement]) -> Steps:
    pgconn, encoding = connection.pgconn, connection.info.encoding
    arguments = [_arguments(each, encoding) for each in statements]
    yield from connection._prepared.maintain_gen(connection)

    errors: list[psycopg.Error] = []
    pgconn.enter_pipeline_mode()
    try:
        readers = [_queue(connection, *each, errors) for each in zip(statements, arguments, strict=True)]
        pgconn.pipeline_sync()
        yield from generators.send(pgconn)
        for reader in readers:
            yield from reader
        yield from generators.fetch_many(pgconn)
        pgconn.exit_pipeline_mode()
    except BaseException as error:
        if pgconn.status == ConnStatus.OK:
            pgconn.finish()  # The next user of the connection would get these results.
        # A server that ends the session first says why.
        if not (errors and isinstance(error, psycopg.Error)):
            raise
    if errors:
        raise errors[0]


def _queue(connection: Any, statement: Statement, arguments: Any, errors: list[psycopg.Error]) -> Steps:
    """Queue a statement, and return the steps that read its result."""
    pgconn, prepared, (values, formats) = connection.pgconn, connection._prepared, arguments
    query = _Query(_numbered(statement.query))
    is_select = statement.query.startswith("SELECT")
    decision, name = prepared.get(query, None if is_select else False)
    if is_new := decision.name == "SHOULD":
        pgconn.send_prepare(name, query.query)
    if name:
        pgconn.send_query_prepared(name, values, param_formats=formats)
    else:
        pgconn.send_query_params(query.query, values, param_formats=formats)

    def has_succeeded(result: Any) -> bool:
        if result.status == ExecStatus.FATAL_ERROR:
            errors.append(error := error_from_result(result, encoding=connection.info.encoding))
            # Without a state, the error is the client's, and the server may have gone on.
            statement.has_failed = error.sqlstate is not None
        return result.status in (ExecStatus.COMMAND_OK, ExecStatus.TUPLES_OK)

    def read() -> Steps:
        is_parsed = not is_new or any([*map(has_succeeded, (yield from generators.fetch_many(pgconn)))])
        if is_select and is_parsed:
            prepared.maybe_add_to_cache(query, decision, name)
        for result in (yield from generators.fetch_many(pgconn)):
            statement.is_done = has_succeeded(result)
            if statement.is_done and result.ntuples:
                columns = (result.get_value(0, column) for column in range(result.nfields))
                statement.row = [
                    None if it is None else it.decode(connection.info.encoding) for it in columns
                ]

    return read()


@functools.lru_cache(256)
def _numbered(query: str) -> bytes:
    first, *parts = query.split("%s")
    return "".join([first, *map("${}{}".format, itertools.count(1), parts)]).encode()


def _arguments(statement: Statement, encoding: str) -> tuple[list[bytes | None], list[int]]:
    """Return the values and their formats. The server infers their types."""
    if not statement.parameters:
        return [], []
    values: list[bytes | None] = []
    for value in encoded(statement.parameters):
        if isinstance(value, str) and "\0" in value:  # libpq would cut the text off there.
            raise psycopg.DataError("a parameter of the guard has a NUL character, which text cannot have")
        values.append(value if value is None or isinstance(value, bytes) else str(value).encode(encoding))
    return values, [int(isinstance(each, bytes)) for each in statement.parameters]
