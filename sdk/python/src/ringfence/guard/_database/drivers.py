"""Recognizes the supported connections and sessions, and their errors."""

import json
import sys
import traceback
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, AbstractContextManager, contextmanager, nullcontext
from typing import Any, cast

import psycopg

from ..._common.log import guard_log as log
from ...errors import ConfigurationError
from .._common.messages import Response, problem_response
from .._common.rejection import Rejection, from_verdict
from . import psycopg_patches
from .database import Database, ErrorListener
from .migrations import outdated_schema
from .psycopg import Psycopg
from .tags import Watch

SUPPORTED = (
    "a psycopg 3 connection, or a SQLAlchemy or SQLModel session or connection on psycopg 3 or asyncpg"
)
_UNSUPPORTED_PACKAGES = ("aiosqlite", "asyncpg", "psycopg2", "sqlite3")
_SQLALCHEMY_TYPES = (
    ("sqlalchemy.engine", "Connection"),
    ("sqlalchemy.orm", "Session"),
    ("sqlalchemy.ext.asyncio", "AsyncConnection"),
    ("sqlalchemy.ext.asyncio", "AsyncSession"),
)
_SCOPED_TYPES = (("sqlalchemy.orm", "scoped_session"), ("sqlalchemy.ext.asyncio", "async_scoped_session"))
# Lock timeout, deadlock, serialization failure, statement timeout, a standby and too many connections.
_BUSY_STATES = ("55P03", "40P01", "40001", "57014", "25006", "53300")
_REJECTED_STATES = ("RF403", "RF409", "RF412", "RF428", "RF503")
# A missing schema and a missing function, as after a restore of an old backup.
_UNDEFINED_STATES = ("3F000", "42883")
_POOL_TIMEOUT_TYPES = (("sqlalchemy.exc", "TimeoutError"),)
# Connection errors, a server shutdown and the timeout of an idle transaction.
_DISCONNECTED_STATES = ("08", "57P", "25P03")


def _imported(names: tuple[tuple[str, str], ...]) -> tuple[type, ...]:
    # SQLAlchemy is optional. If an object is from there, its module has been imported.
    return tuple(getattr(sys.modules[module], name) for module, name in names if module in sys.modules)


def _package(kind: type) -> str:
    return kind.__module__.partition(".")[0]


def is_supported(kind: type) -> bool:
    drivers = (psycopg.Connection, psycopg.AsyncConnection, Database)
    return issubclass(kind, (*drivers, *_imported(_SQLALCHEMY_TYPES + _SCOPED_TYPES)))


def is_unsupported(kind: type) -> bool:
    """Whether this is the connection of a well-known driver that the guard cannot use."""
    return _package(kind) in _UNSUPPORTED_PACKAGES and "connection" in kind.__name__.lower()


def unsupported(kind: type) -> ConfigurationError:
    return ConfigurationError(
        f"the guard cannot write through a {_package(kind)} {kind.__name__}; use {SUPPORTED}"
    )


def is_scoped_session(native: object) -> bool:
    return isinstance(native, _imported(_SCOPED_TYPES))


def adapt(native: object, is_async: bool) -> Database:
    """Wrap the connection or session of a handler that is, or is not, `async`."""
    if not is_supported(type(native)):
        raise unsupported(type(native))
    if isinstance(native, Database):
        database = native
    elif isinstance(native, psycopg.Connection | psycopg.AsyncConnection):
        database = Psycopg(native)
    else:
        from .sqlalchemy import SqlAlchemy

        database = SqlAlchemy(native() if is_scoped_session(native) and callable(native) else native)
    if database.is_async != is_async:
        raise wrong_style(type(native), database.is_async)
    return database


def watching_sessions(
    watch: Watch, db: Database, on_own_connection: Callable[..., Awaitable[Any]]
) -> AbstractAsyncContextManager[None]:
    """Fail a block that leaves changes to protected tables in another session of SQLAlchemy."""
    if "sqlalchemy.orm" not in sys.modules:
        return nullcontext()

    from .sqlalchemy_sessions import rejecting_pending_changes

    return rejecting_pending_changes(watch, db, on_own_connection)


@contextmanager
def discarding_later_work(native: Any) -> Iterator[None]:
    """If the write in the block does not take place, a session commits nothing that its dependency adds."""
    session = native() if is_scoped_session(native) else native
    session = getattr(session, "sync_session", session)
    try:
        yield
    finally:
        if isinstance(session, _imported((("sqlalchemy.orm", "Session"),))):
            from .sqlalchemy_later_work import discard_later_work

            discard_later_work(cast(Any, session))


def observing_errors(connection: object, listener: ErrorListener) -> AbstractContextManager[None]:
    """Report each error on a driver's connection before the handler can catch it."""
    if hasattr(connection, "pgconn"):  # A tracing library may have wrapped it.
        return psycopg_patches.observing_errors(cast(psycopg_patches.Connection, connection), listener)

    from .sqlalchemy_patches import observing_asyncpg_errors

    return observing_asyncpg_errors(connection, listener)


def wrong_style(kind: type, is_async: bool) -> ConfigurationError:
    fix = "`async def` (or `execute_async`)" if is_async else "plain `def` (or `execute`)"
    return ConfigurationError(f"a handler that uses a {kind.__name__} must be {fix}")


def _unwrapped(error: BaseException | None) -> Iterator[BaseException]:
    """Yield an error and what an ORM has wrapped in it, but not the cause of a handler's own error."""
    while error:
        yield error
        error = error.__cause__ if _package(type(error)) in ("django", "sqlalchemy") else None


def _driver_error(error: BaseException) -> BaseException | None:
    return next(
        (
            each
            for each in _unwrapped(error)
            if _package(type(each)) in ("asyncpg", "psycopg", "psycopg_pool")
        ),
        None,
    )


def raised_rejection(error: BaseException) -> Rejection | None:
    """Return the rejection that the SQL functions have raised for a change to a protected table."""
    cause: Any = _driver_error(error)
    if getattr(cause, "sqlstate", None) not in _REJECTED_STATES:
        return None
    detail = cause.diag.message_detail if isinstance(cause, psycopg.Error) else cause.detail
    verdict = json.loads(detail) if detail else None

    # `refuse_unguarded` raises this state too, for a mistake of the handler that no read can remedy.
    if not verdict or (cause.sqlstate == "RF428" and "resources" not in verdict):
        return None
    return from_verdict(verdict)


def explain_misuse(error: BaseException) -> None:
    """Replace the SQL functions' advice, which is for their direct callers."""
    cause = _driver_error(error)
    state, message = getattr(cause, "sqlstate", None), str(cause).partition("\n")[0]
    if state in _UNDEFINED_STATES and "ringfence" in message:
        raise outdated_schema() from error
    if state == "RF500":
        advice = "use READ COMMITTED, and commit only through the connection or session that the guard uses"
        # An error about a protected table already names its next step.
        raise ConfigurationError(message if ";" in message else f"{message}; {advice}") from error


def is_disconnection(error: BaseException) -> bool:
    if isinstance(error, OSError):
        # asyncpg does not wrap a failure to connect, so only its origin tells it from a handler's own error.
        modules = (frame.f_globals.get("__name__", "") for frame, _ in traceback.walk_tb(error.__traceback__))
        return any(module.startswith("asyncpg.") for module in modules)
    cause = _driver_error(error)
    state = getattr(cause, "sqlstate", None)
    lost = state.startswith(_DISCONNECTED_STATES) if state else isinstance(cause, psycopg.OperationalError)
    return bool(lost or getattr(error, "connection_invalidated", False))


def transient_rejection(error: BaseException) -> Rejection | None:
    """Return the 503 for a database error that a retry may resolve."""
    state = getattr(_driver_error(error), "sqlstate", None)
    if state in _BUSY_STATES or isinstance(error, _imported(_POOL_TIMEOUT_TYPES)):
        return Rejection("busy", "the database is busy; retry with the same idempotency key")
    if is_disconnection(error):
        return Rejection("busy", "the database connection failed; retry with the same key")
    return None


def outage_response(error: Exception) -> Response:
    """Return the 503 for a failure to get or release the handler's connection, or raise any other error."""
    if not (rejection := transient_rejection(error)):
        raise error
    log.warning("a guarded route cannot use its database: %s", error.__cause__ or error)
    # A release comes after the commit.
    del rejection.problem["applied"]
    return problem_response(rejection)
