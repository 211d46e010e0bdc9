"""Writes through a SQLAlchemy or SQLModel session or connection, on psycopg or asyncpg."""

from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Any, TypeVar

from sqlalchemy import Connection, Engine, inspect
from sqlalchemy.exc import InvalidRequestError, UnboundExecutionError
from sqlalchemy.orm import Session

from ...errors import ConfigurationError
from .._common.overrides import overridden
from .._common.rejection import Rejection
from . import psycopg_patches
from .commits import Commits
from .confinement import Confinement
from .coroutines import run_blocking
from .database import Database
from .sqlalchemy_equal_values import checking_equal_values, with_position_checks
from .sqlalchemy_hooks import holding_hooks, in_phase
from .sqlalchemy_patches import Sender, SessionMethods, confined, require_patchable, roll_back, row_of
from .statements import Statement

T = TypeVar("T")


class SqlAlchemy(Database):
    def __init__(self, native: Any) -> None:
        super().__init__(native)
        self._session = getattr(native, "sync_session", native)
        _require_driver(self._session)
        self._handlers_connection: Connection | None = None

    def in_transaction(self) -> bool:
        return bool(self.native.in_transaction())

    def atomic(self) -> Any:
        return self.native.begin_nested() if self.in_transaction() else self.native.begin()

    @asynccontextmanager
    async def confined(self, confinement: Confinement) -> AsyncIterator[None]:
        connection = self._handlers_connection = await self._sync(_connection)
        driver: Any = await self._sync(lambda _: connection.connection.driver_connection)
        with confined(connection, driver, confinement), in_phase(self._session, "handler"):
            yield

    async def disconnect(self) -> None:
        # A session whose transaction has failed no longer returns its connection.
        if (connection := self._handlers_connection) and not connection.closed:
            await self._sync(lambda _: connection.invalidate())

    async def require_patchable(self) -> None:
        await self._sync(require_patchable)
        if driver := await self._sync(_psycopg_connection):
            psycopg_patches.require_patchable(driver)

    @asynccontextmanager
    async def taking_commits(self, commits: Commits) -> AsyncIterator[None]:
        db, connection, methods = await self._sync(
            lambda db: (db, _connection(db), SessionMethods(db, commits))
        )
        try:
            with with_position_checks(connection, commits.checks_positions):
                with overridden(db, **methods.attributes()):
                    yield
                await self._sync(lambda _: methods.finish())
        except Exception:
            with suppress(Exception):  # The guard's own rollback follows.
                await self._sync(lambda _: methods.end(keep=False))
            raise

    @contextmanager
    def holding_hooks(self, commits: bool) -> Iterator[None]:
        if not isinstance(session := self._session, Session):
            yield
            return
        # The last flush can follow the handler.
        with holding_hooks(session, lambda: self.has_write, commits), checking_equal_values(session):
            yield

    async def rollback(self) -> None:
        await self._sync(roll_back)

    async def reload(self) -> None:
        await self._sync(_reload)

    async def driver_connection(self) -> object:
        return await self._sync(lambda db: _connection(db).connection.driver_connection)

    async def backend_pid(self) -> int | None:
        driver = await self._sync(_psycopg_connection)
        return int(driver.info.backend_pid) if driver else None

    async def send(self, *statements: Statement) -> None:
        await self._sync(lambda db: run_blocking(Sender(self._flushed(db)).send(*statements)))

    async def _commits_only_driver(self) -> bool:
        def commits_only_driver(db: Session | Connection) -> bool:
            if not isinstance(db, Session):
                return True
            db.flush()
            connections = set(getattr(db.get_transaction(), "_connections", {}).values())
            # A session that is bound to a connection may leave the commit to its owner.
            return len(connections) == 1 and not db.twophase and isinstance(db.get_bind(), Engine)

        return await self._sync(commits_only_driver)

    async def _row(self, query: str, parameters: Sequence[object]) -> Any:
        return await self._sync(lambda db: row_of(self._flushed(db), query, parameters))

    def _flushed(self, db: Session | Connection) -> Connection:
        if self.is_pooled and (driver := _psycopg_connection(db)):
            driver.prepare_threshold = None
        if isinstance(db, Session):
            # Pending ORM changes must fail here, because a preview never reaches the commit.
            db.flush()
        return _connection(db)

    async def _sync(self, call: Callable[[Any], T]) -> T:
        result: T = await self.native.run_sync(call) if self.is_async else call(self.native)
        return result


def _connection(db: Session | Connection) -> Connection:
    return db.connection() if isinstance(db, Session) else db


def _psycopg_connection(db: Session | Connection) -> Any:
    driver = _connection(db).connection.driver_connection
    return driver if hasattr(driver, "pgconn") else None


def _require_driver(db: Any) -> None:
    try:
        dialect = (db.get_bind() if isinstance(db, Session) else db).dialect
    except UnboundExecutionError:
        raise ConfigurationError("the session has no default engine; create it with `bind=engine`") from None
    if dialect.name != "postgresql" or dialect.driver not in ("psycopg", "asyncpg"):
        raise ConfigurationError(
            f"the guard does not support the engine `{dialect.name}+{dialect.driver}`; "
            "use a `postgresql+psycopg://` or `postgresql+asyncpg://` URL"
        )


def _reload(db: Session | Connection) -> None:
    """Refresh eagerly, because an async session cannot load an expired attribute on access."""
    if not isinstance(db, Session):
        return
    for instance in list(db.identity_map.values()):
        state = inspect(instance)
        keys = [*state.mapper.column_attrs.keys(), *state.mapper.relationships.keys()]
        loaded = [key for key in keys if key in state.dict or key in state.expired_attributes]
        try:
            db.refresh(instance, loaded)
        except InvalidRequestError as error:
            if instance in db:
                db.expunge(instance)
            detail = f"a {type(instance).__name__} was deleted during the request; retry with the same key"
            raise Rejection("busy", detail) from error
