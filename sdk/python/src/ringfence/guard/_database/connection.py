"""The guard's own connections, for work outside the application's transactions."""

import os
import re
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

import psycopg
from psycopg.conninfo import conninfo_to_dict
from psycopg.rows import tuple_row

from ...errors import ConfigurationError
from .coroutines import run_blocking
from .database import Database
from .psycopg import Psycopg

T = TypeVar("T")
Connection = psycopg.Connection[Any]
Source = str | Callable[[], Connection]
"""A connection string, or a function that opens a new connection."""

DEADLINE_S = 5
_ADVICE = "pass a `postgresql://` URL, or a function that opens a synchronous psycopg 3 connection"


def require_source(source: Source) -> None:
    if callable(source):
        return
    if not isinstance(source, str):
        raise ConfigurationError(f"the guard's database is a {type(source).__name__}; {_ADVICE}")
    try:
        conninfo_to_dict(_conninfo(source))
    except psycopg.ProgrammingError:
        # The driver's message can quote the password.
        raise ConfigurationError(
            f"the guard's database is not a PostgreSQL connection string; {_ADVICE}"
        ) from None


def open_with_timeout(conninfo: str = "", **options: Any) -> Connection:
    if "connect_timeout" not in conninfo_to_dict(conninfo) and "PGCONNECT_TIMEOUT" not in os.environ:
        options.setdefault("connect_timeout", DEADLINE_S)
    return psycopg.connect(conninfo, **options)


def connect(source: Source) -> Connection:
    connection: object = open_with_timeout(_conninfo(source)) if isinstance(source, str) else source()
    if not isinstance(connection, psycopg.Connection):
        getattr(connection, "close", bool)()
        kind = type(connection)
        raise ConfigurationError(
            f"the guard's database function returned a {kind.__module__}.{kind.__name__}; {_ADVICE}"
        )
    # The function may have run a statement, such as `SET ROLE`.
    connection.commit()
    connection.autocommit = True
    connection.isolation_level = psycopg.IsolationLevel.READ_COMMITTED
    connection.row_factory = tuple_row
    # Prepared statements fail behind a transaction-mode pooler that does not track them.
    connection.prepare_threshold = None
    return connection


def transact(source: Source, work: Callable[[Database], Coroutine[Any, Any, T]]) -> T:
    """Run `work` in a transaction on a new connection, and commit. Blocks."""
    with connect(source) as connection, connection.transaction():
        return run_blocking(work(Psycopg(connection)))


def _conninfo(url: str) -> str:
    """Convert a SQLAlchemy URL, which names its driver and may have that driver's options."""
    if url.startswith("postgresql+asyncpg:"):
        base, _, query = url.partition("?")
        options = (re.sub("^ssl=", "sslmode=", each) for each in query.split("&") if each)
        url = f"{base}?" + "&".join(each for each in options if "statement_cache_size=" not in each)
    return re.sub(r"^postgresql\+\w+:", "postgresql:", url).removesuffix("?")
