"""Notices that a handler commits twice for a person, whose request the guard otherwise leaves alone.

This only watches the drivers, and sends nothing. It counts the commits that would be real for an agent: the
explicit ones that follow a change, on one connection or session.
"""

import functools
import re
import sys
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

import psycopg
from psycopg.pq import TransactionStatus

_CHANGE = re.compile(r"\s*(insert|update|delete|merge)\b", re.IGNORECASE)

Note = Callable[..., None]
"""Takes the count, and the object and the positional arguments of a call that has succeeded."""


class CommitCount:
    """The commits of one handler. An *owner* is a driver's connection, or SQLAlchemy's object around it."""

    def __init__(self, on_second_commit: Callable[[], None]) -> None:
        self.has_ended = False
        self.borrowed: set[object] = set()
        """The driver's connections that SQLAlchemy has used. Its pool lends one to several sessions."""
        self._on_second_commit = on_second_commit
        self._changed: set[object] = set()
        self._committed: set[object] = set()

    def note_change(self, owner: object) -> None:
        self._changed.add(owner)

    def note_rollback(self, owner: object) -> None:
        self._changed.discard(owner)

    def note_commit(self, owner: object) -> None:
        if owner not in self._changed:
            return
        self._changed.discard(owner)
        if owner in self._committed:
            self._on_second_commit()
        self._committed.add(owner)


_COUNT: ContextVar[CommitCount | None] = ContextVar("ringfence_commit_count", default=None)


def current_count() -> CommitCount | None:
    # A task that outlives the handler keeps a copy of its context.
    count = _COUNT.get()
    return count if count and not count.has_ended else None


@contextmanager
def counting(count: CommitCount | None) -> Iterator[None]:
    """Report the block's statements to `count`, or to none."""
    token = _COUNT.set(count)
    try:
        yield
    finally:
        _COUNT.reset(token)
        if count:
            count.has_ended = True


def watch_commits() -> None:
    """Call this before requests are served, because SQLAlchemy's lists of listeners are not thread-safe."""
    _watch_psycopg()
    if "sqlalchemy" in sys.modules:
        _watch_sqlalchemy()


def _after(plain: type, asynchronous: type, names: tuple[str, str], note: Note) -> None:
    """Call `note` after a method of psycopg's synchronous class, and after its asynchronous counterpart."""
    method, async_method = getattr(plain, names[0]), getattr(asynchronous, names[1])

    @functools.wraps(method)
    def call(target: object, /, *args: object, **options: object) -> object:
        result = method(target, *args, **options)
        if count := current_count():
            note(count, target, *args)
        return result

    @functools.wraps(async_method)
    async def call_async(target: object, /, *args: object, **options: object) -> object:
        result = await async_method(target, *args, **options)
        if count := current_count():
            note(count, target, *args)
        return result

    setattr(plain, names[0], call)
    setattr(asynchronous, names[1], call_async)


@functools.cache
def _watch_psycopg() -> None:
    def note_statement(count: CommitCount, cursor: Any, *_: object) -> None:
        if cursor.connection not in count.borrowed and _CHANGE.match(cursor.statusmessage or ""):
            count.note_change(cursor.connection)

    def note_block(count: CommitCount, block: Any, error: object = None, *_: object) -> None:
        if block.connection.pgconn.transaction_status != TransactionStatus.IDLE:
            return  # The block was only a savepoint.
        if error or block.force_rollback:
            count.note_rollback(block.connection)
        else:
            count.note_commit(block.connection)

    for name in ("execute", "executemany"):
        _after(psycopg.Cursor, psycopg.AsyncCursor, (name, name), note_statement)
    for name, note in (("commit", CommitCount.note_commit), ("rollback", CommitCount.note_rollback)):
        _after(psycopg.Connection, psycopg.AsyncConnection, (name, name), note)
    _after(psycopg.Transaction, psycopg.AsyncTransaction, ("__exit__", "__aexit__"), note_block)


@functools.cache
def _watch_sqlalchemy() -> None:
    from sqlalchemy import Connection, Engine, RootTransaction, event
    from sqlalchemy.orm import Session

    # A session takes another connection after each commit, and its first one before the handler.
    sessions: weakref.WeakKeyDictionary[Connection, weakref.ref[Session]] = weakref.WeakKeyDictionary()

    def owner_of(connection: Connection) -> object:
        session = sessions.get(connection)
        return (session and session()) or connection

    def note_session(session: Session, _transaction: object, connection: Connection) -> None:
        sessions[connection] = weakref.ref(session)

    def note_statement(connection: Connection, cursor: object, statement: str, *_: object) -> None:
        if (count := current_count()) and connection.dialect.name == "postgresql":
            count.borrowed.add(connection.connection.driver_connection)
            if _CHANGE.match(statement):
                count.note_change(owner_of(connection))

    # The event `commit` comes too early, because the commit can still fail.
    @functools.wraps(plain_commit := RootTransaction.commit)
    def commit(transaction: RootTransaction) -> None:
        plain_commit(transaction)
        if count := current_count():
            count.note_commit(owner_of(transaction.connection))

    def note_rollback(connection: Connection) -> None:
        if count := current_count():
            count.note_rollback(owner_of(connection))

    event.listen(Session, "after_begin", note_session)
    event.listen(Engine, "before_cursor_execute", note_statement)
    event.listen(Engine, "rollback", note_rollback)
    RootTransaction.commit = commit  # type: ignore[method-assign,assignment]
