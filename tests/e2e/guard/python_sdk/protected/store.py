"""A store on SQLAlchemy, whose sessions a dependency, middleware or Flask's teardown commits."""

import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Annotated, Any

import fastapi
import flask
import httpx
import psycopg
import pytest
from fastapi.testclient import TestClient
from ringfence.guard import Guard
from ringfence.guard import fastapi as on_fastapi
from ringfence.guard import flask as on_flask
from ringfence.guard import starlette as on_starlette
from ringfence.guard.sqlalchemy import protect_models
from ringfence.testing import local_grants
from sqlalchemy import ForeignKey, NullPool, create_engine, event
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker
from starlette.applications import Starlette
from starlette.middleware.base import BaseHTTPMiddleware
from starlette.responses import JSONResponse
from starlette.routing import Route

from harness import Postgres

from ..library.support import url_of
from ..support import temporary_database
from .support import agent_of

POSITION = "Ringfence-Read-Position"
ANN, BOT = {"Authorization": "ann"}, {"Authorization": "bot"}
PATH, RESOURCE = "/items/{id}", "store/items/{id}"
_SECOND = {"is_second": True}

Options = dict[str, Any]
Step = Callable[[Session, Session], Any]


class Base(DeclarativeBase):
    pass


class Item(Base):
    __tablename__ = "items"

    id: Mapped[int] = mapped_column(primary_key=True)
    cents: Mapped[int]


class Entry(Base):
    """A charge, an outbox message or a line of a log."""

    __tablename__ = "entries"

    id: Mapped[int] = mapped_column(primary_key=True)
    text: Mapped[str]
    item_id: Mapped[int | None] = mapped_column(ForeignKey("items.id"))


models = protect_models(Base, prefix="store", exclude=["entries"])


@pytest.fixture(scope="module")
def store_dsn(postgres: Postgres) -> Iterator[str]:
    with temporary_database(postgres) as dsn:
        Base.metadata.create_all(create_engine(url_of(dsn), poolclass=NullPool))
        yield dsn


@pytest.fixture
def store(store_dsn: str) -> Iterator["Store"]:
    with psycopg.connect(store_dsn, autocommit=True) as person:
        person.execute("DELETE FROM entries; DELETE FROM items; INSERT INTO items VALUES (1, 100), (2, 100)")
        with local_grants((store := Store(store_dsn, person)).guard) as store.grants:
            person.execute("UPDATE ringfence.history SET repeated_commits = DEFAULT")
            yield store


class Store:
    """A test sets `before`, `handler` and `after`. Each takes the handler's session and a second one."""

    def __init__(self, dsn: str, person: psycopg.Connection[Any]) -> None:
        self.dsn, self.person, self.guard = dsn, person, Guard(dsn, agent=agent_of)
        self.engine = create_engine(url_of(dsn), poolclass=NullPool)
        self.before: Step = lambda db, second: None
        self.after: Step = lambda db, second: None
        self.handler: Step = lambda db, second: set_price(db)
        self.sessions = sessionmaker(self.engine, expire_on_commit=False)
        self.grants: Any = None
        self.http: Any = None

    def listen(self, name: str, listener: Callable[[Session], object]) -> None:
        event.listen(self.sessions, name, lambda db: "is_second" in db.info or listener(db))

    def rows(self) -> tuple[list[int], list[str]]:
        prices = [cents for (cents,) in self.person.execute("SELECT cents FROM items ORDER BY id")]
        return prices, [text for (text,) in self.person.execute("SELECT text FROM entries ORDER BY id")]

    def headers(self, *scopes: str) -> dict[str, str]:
        """Return the headers of a write by an agent that has just read everything."""
        own = {
            "Ringfence-Grant": self.grants.issue(*scopes or ["store/**"]),
            "Idempotency-Key": str(uuid.uuid4()),
        }
        return BOT | own | {POSITION: self.guard.read_position()}

    def stale_headers(self) -> dict[str, str]:
        headers = self.headers()
        self.person.execute("UPDATE items SET cents = 200 WHERE id = 1")
        return headers

    def put(self, headers: dict[str, str], path: str = "/items/1") -> Any:
        return self.http.put(path, headers=headers)

    @contextmanager
    def serving(self, stack: str, **options: Any) -> Iterator[None]:
        with STACKS[stack](self, {"previews": True} | options) as self.http:
            yield

    @contextmanager
    def request_sessions(self) -> Iterator[tuple[Session, Session]]:
        with self.sessions() as db, self.sessions(info=_SECOND) as second:
            self.before(db, second)
            try:
                yield db, second
            finally:  # The worst habit: it commits even after an error.
                self.after(db, second)
                db.commit()
                second.commit()


def set_price(db: Any, cents: int = 90, id: int = 1) -> None:
    db.get(Item, id).cents = cents


def _guarded(store: Store, app: fastapi.FastAPI, open_session: Any, options: Options) -> TestClient:
    on_fastapi.guard_router(
        store.guard, app, models=models, database=open_session, options={f"PUT {PATH}": options}
    )
    return TestClient(app)


def _fastapi(store: Store, options: Options) -> Any:
    def open_both() -> Any:
        with store.request_sessions() as both:
            yield both

    def open_session(both: Annotated[Any, fastapi.Depends(open_both)]) -> Any:
        return both[0]

    @(app := fastapi.FastAPI()).put(PATH)
    def edit(id: int, both: Annotated[Any, fastapi.Depends(open_both)]) -> Any:
        return JSONResponse({}, store.handler(*both) or 200)

    return _guarded(store, app, open_session, options)


def _async_fastapi(store: Store, options: Options) -> Any:
    engine = create_async_engine(url_of(store.dsn, "asyncpg"), poolclass=NullPool)
    sessions = async_sessionmaker(engine, sync_session_class=store.sessions.class_, expire_on_commit=False)

    async def open_both() -> Any:
        async with sessions() as db, sessions(info=_SECOND) as second:
            await db.run_sync(store.before, second.sync_session)
            try:
                yield db, second
            finally:
                await db.run_sync(store.after, second.sync_session)
                await db.commit()
                await second.commit()

    async def open_session(both: Annotated[Any, fastapi.Depends(open_both)]) -> Any:
        return both[0]

    @(app := fastapi.FastAPI()).put(PATH)
    async def edit(id: int, both: Annotated[Any, fastapi.Depends(open_both)]) -> Any:
        return JSONResponse({}, await both[0].run_sync(store.handler, both[1].sync_session) or 200)

    return _guarded(store, app, open_session, options)


def _starlette(store: Store, options: Options) -> Any:
    declare = on_starlette.guarded(
        store.guard,
        RESOURCE,
        "edit",
        database=lambda it: it.state.both[0],
        protected=True,
        positions=True,
        **options,
    )
    edit = declare(lambda request: JSONResponse({}, store.handler(*request.state.both) or 200))

    async def open_both(request: Any, call_next: Any) -> Any:
        with store.request_sessions() as request.state.both:
            return await call_next(request)

    on_starlette.install(app := Starlette(routes=[Route("/items/{id:int}", edit, methods=["PUT"])]))
    app.add_middleware(BaseHTTPMiddleware, dispatch=open_both)
    return TestClient(app)


def _flask(store: Store, options: Options) -> Any:
    app = flask.Flask(__name__)
    app.testing = True

    def both() -> Any:
        if "both" not in flask.g:
            flask.g.context = store.request_sessions()
            flask.g.both = flask.g.context.__enter__()
        return flask.g.both

    @app.teardown_appcontext
    def close(_: object) -> None:
        if "both" in flask.g:
            flask.g.context.__exit__(None, None, None)

    @app.put("/items/<int:id>")
    @on_flask.guarded(
        store.guard, RESOURCE, "edit", database=lambda: both()[0], protected=True, positions=True, **options
    )
    def edit(id: int) -> Any:
        return {}, store.handler(*both()) or 200

    on_flask.install(app)
    return httpx.Client(transport=httpx.WSGITransport(app), base_url="http://localhost")


STACKS = {"fastapi": _fastapi, "async": _async_fastapi, "flask": _flask, "starlette": _starlette}
