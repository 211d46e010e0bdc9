"""Makes an engine of SQLAlchemy return the guard's connection to the handler of a write.

Every session, and `begin` and `connect` of an async engine, call `Engine.connect`. So the handler keeps its
own sessions, with their options and listeners.
"""

import functools
import inspect
from collections.abc import Callable
from typing import Any

from sqlalchemy import Connection, Engine, event
from sqlalchemy.exc import ResourceClosedError
from sqlalchemy.orm import Session

from .coroutines import resolved
from .loans import Lender, Loan, current_loan
from .sqlalchemy_equal_values import update_skipped_rows

# The attribute of an engine with its own `connect`.
_PLAIN = "x_ringfence_connect"


class EngineLender(Lender):
    def __init__(self, engine: Any) -> None:
        super().__init__(engine)
        self._sync_engine: Engine = getattr(engine, "sync_engine", engine)
        self.is_async = self._sync_engine is not engine
        _check_equal_values()
        if _PLAIN not in vars(self._sync_engine):
            vars(self._sync_engine).setdefault(_PLAIN, self._sync_engine.connect)
            vars(self._sync_engine)["connect"] = functools.partial(_connect, self._sync_engine)

    def connect(self) -> Any:
        return self.source.connect()

    def lend(self, connection: Any) -> Loan:
        return _EngineLoan(self._sync_engine, connection)


class _EngineLoan(Loan):
    async def _revoke(self) -> None:
        await resolved(self.connection.rollback())


def _connect(engine: Engine) -> Any:
    loan = current_loan()
    return _Borrowed(loan) if loan and loan.source is engine and loan.take() else vars(engine)[_PLAIN]()


@functools.cache
def _check_equal_values() -> None:
    def check(session: Session, flush: object) -> None:
        if current_loan():
            update_skipped_rows(session, flush)

    event.listen(Session, "after_flush", check)


class _Borrowed:
    """Looks like a new connection. The guard has replaced the real one's `commit` and `rollback`."""

    def __init__(self, loan: Loan) -> None:
        self._loan = loan
        self._real: Connection = getattr(loan.connection, "sync_connection", loan.connection)
        self._is_used = self._is_closed = False
        # These stay readable after the end, as on a closed connection.
        self.engine, self.dialect = self._real.engine, self._real.dialect

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        return Connection

    def __getattr__(self, name: str) -> Any:
        self._require_open()
        self._is_used = True
        value = getattr(self._real, name)
        return functools.partial(self._call, value) if inspect.ismethod(value) else value

    def _call(self, method: Callable[..., object], /, *args: object, **options: object) -> object:
        # The loan must not end in the middle of another thread's statement.
        with self._loan.lock:
            self._require_open()
            self._is_used = True
            result = method(*args, **options)
        return self if result is self._real else result

    def _require_open(self) -> None:
        if self.closed:
            raise ResourceClosedError(
                "the connection is closed, or belonged to an agent's write that has ended; "
                "commit and close each session before the response"
            )

    @property
    def closed(self) -> bool:
        return self._is_closed or self._loan.has_ended

    def in_transaction(self) -> bool:
        return self._is_used and not self.closed

    def in_nested_transaction(self) -> bool:
        return False

    def begin(self) -> "_Transaction":
        return _Transaction(self)

    def get_transaction(self) -> "_Transaction | None":
        return _Transaction(self) if self.in_transaction() else None

    _get_required_transaction = begin

    def commit(self) -> None:
        self._call(self._real.commit)
        self._is_used = False

    def rollback(self) -> None:
        with self._loan.lock:
            if self.in_transaction():
                self._real.rollback()
                self._is_used = False

    def close(self) -> None:
        with self._loan.lock:
            if self.closed:
                return
            try:
                self.rollback()
            finally:
                self._is_closed, self._loan.is_lent = True, False

    def __enter__(self) -> "_Borrowed":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class _Transaction:
    def __init__(self, connection: _Borrowed) -> None:
        self.connection = connection
        self.is_active = self.is_valid = True

    def commit(self) -> None:
        self.connection.commit()
        self.is_active = False

    def rollback(self) -> None:
        if self.is_active:
            self.is_active = False
            self.connection.rollback()

    close = rollback

    def __enter__(self) -> "_Transaction":
        return self

    def __exit__(self, error: object, *_: object) -> None:
        try:
            if self.is_active and not error:
                self.commit()
        finally:
            self.rollback()
