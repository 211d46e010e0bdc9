"""Chooses the lender for the `database` of an endpoint."""

import sys
from typing import Any

from ...errors import ConfigurationError
from .drivers import is_scoped_session
from .loans import Lender


def require_database(database: object) -> None:
    is_factory = hasattr(database, "class_")  # A `sessionmaker`.
    if is_factory or not (callable(database) or type(lender_of(database)) is not Lender):
        raise ConfigurationError(
            f"`database` is a {type(database).__name__}; pass the handlers' SQLAlchemy engine or psycopg "
            "pool, or a function that returns it or the request's own session"
        )


def source_of(database: Any, *request: object) -> object:
    """Return the engine, pool, connection or session that an endpoint's `database` stands for."""
    if not callable(database):
        return database
    arguments = () if is_scoped_session(database) else request
    if (source := database(*arguments)) is not database(*arguments):
        raise ConfigurationError(
            "`database` returns a new object each time, which the handler cannot write through; "
            "return its engine or pool, or the session that it uses during this request"
        )
    return source


def lender_of(source: object) -> Lender:
    # Both libraries are optional. If an object is from there, its module has been imported.
    engine = getattr(source, "sync_engine", source)
    if (sqlalchemy := sys.modules.get("sqlalchemy")) and isinstance(engine, sqlalchemy.Engine):
        from .sqlalchemy_loans import EngineLender

        return EngineLender(source)

    pools = sys.modules.get("psycopg_pool")
    if pools and isinstance(source, pools.ConnectionPool | pools.AsyncConnectionPool):
        from .psycopg_loans import PoolLender

        return PoolLender(source)
    return Lender(source)
