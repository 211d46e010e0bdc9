"""Turns a handler's commits in SQLAlchemy into savepoints, and holds its hooks until the real commit.

An async session or connection delegates to a synchronous one, so these classes serve both.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from sqlalchemy import Connection
from sqlalchemy.orm import Session


class Savepoints:
    """Stands in for the transaction methods of a session or connection, and for the result of `begin()`."""

    def __init__(self, db: Session | Connection) -> None:
        self._db = db
        self._plain_begin: Callable[..., Any] = db.begin
        self._outer = db.get_nested_transaction()
        self._set()

    def methods(self) -> dict[str, object]:
        return {"begin": self.begin, "commit": self.commit, "rollback": self.rollback, "close": self.close}

    def begin(self, nested: bool = False) -> Any:
        return self._plain_begin(nested=True) if nested else self

    def commit(self) -> None:
        self.end(keep=True)
        if isinstance(self._db, Session) and self._db.expire_on_commit:
            self._db.expire_all()
        self._set()

    def rollback(self) -> None:
        self.end(keep=False)
        if isinstance(self._db, Session):
            self._db.expire_all()
        self._set()

    def close(self) -> None:
        if isinstance(self._db, Session):
            self._db.expunge_all()
        self.rollback()

    def __enter__(self) -> "Savepoints":
        return self

    def __exit__(self, error: object, *_: object) -> None:
        if error:
            return self.rollback()
        try:
            self.commit()
        except Exception:
            self.rollback()
            raise

    def end(self, keep: bool) -> None:
        """End the savepoint, and those that the handler has left open within it."""
        while (savepoint := self._db.get_nested_transaction()) and savepoint is not self._outer:
            if keep:
                savepoint.commit()
            else:
                savepoint.rollback()

    def _set(self) -> None:
        self._db.begin_nested()
        if isinstance(self._db, Session):
            self._db.connection()  # A session sends SAVEPOINT only when it needs the connection.


class _HeldListeners:
    def __init__(self, listeners: Any, is_due: Callable[[], bool]) -> None:
        self._listeners = listeners
        self._is_due = is_due

    def __call__(self, session: Session) -> None:
        if self._is_due() and not session.in_nested_transaction():
            self._listeners(session)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._listeners, name)


@contextmanager
def holding_hooks(session: Session, is_due: Callable[[], bool]) -> Iterator[None]:
    """SQLAlchemy would also call `after_commit` for each savepoint, and for the guard's own records."""
    dispatch: Any = session.dispatch
    plain = dispatch.after_commit
    # The handler may add a listener, which must go into this session's own collection.
    listeners = plain if isinstance(plain, _HeldListeners) else plain.for_modify(dispatch)
    dispatch.after_commit = _HeldListeners(listeners, is_due)
    try:
        yield
    finally:
        dispatch.after_commit = listeners
