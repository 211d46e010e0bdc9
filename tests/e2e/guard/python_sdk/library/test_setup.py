"""An unsupported set-up fails when the service starts, and says what to use."""

import sqlite3
from contextlib import closing
from typing import Annotated

import psycopg
import psycopg2
import pytest
from fastapi import Depends, FastAPI, Header, Request
from ringfence import ConfigurationError
from ringfence.guard import Guard, Write, migrate, starlette
from ringfence.guard.fastapi import guarded, install
from sqlalchemy import NullPool, create_engine
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session
from starlette.applications import Starlette
from starlette.routing import Route

from .support import JWKS, ROUTE, create, request_for, url_of

pytestmark = pytest.mark.anyio


async def start(app):
    async with app.router.lifespan_context(app):
        pass


def service(guard, Db, resource="item/{id}"):
    app = FastAPI()
    install(app)

    @app.put("/items/{id}")
    @guarded(guard, resource, "put")
    def put(id: str, db: Db, write: Write):
        pass

    return app


def supplied_by(connect, annotation=object):
    def dependency(request: Request):
        with connect() as db:
            yield db

    return Annotated[annotation, Depends(dependency)]


def session(url, **options):
    return supplied_by(lambda: Session(create_engine(url, poolclass=NullPool, **options)), Session)


def in_transaction(dsn):
    def dependency():
        with psycopg.connect(dsn) as db, db.transaction():
            yield db

    return Annotated[psycopg.Connection, Depends(dependency)]


def for_tenant(x_tenant: Annotated[str, Header()]):
    pytest.fail("this needs a request")


UNSUPPORTED = {
    r"psycopg2 connection; use a psycopg 3": lambda dsn: supplied_by(lambda: closing(psycopg2.connect(dsn))),
    r"sqlite3 Connection; use a psycopg 3": lambda dsn: Annotated[sqlite3.Connection, Depends(for_tenant)],
    r"postgresql.psycopg2`; use a `postgresql.psycopg://`": lambda dsn: session(url_of(dsn, "psycopg2")),
    r"sqlite.pysqlite`; use": lambda dsn: session("sqlite://"),
    r"SERIALIZABLE; use READ COMMITTED": lambda dsn: session(url_of(dsn), isolation_level="SERIALIZABLE"),
    r"not AUTOCOMMIT": lambda dsn: session(url_of(dsn), isolation_level="AUTOCOMMIT"),
    r"not the guard's database": lambda dsn: supplied_by(lambda: psycopg.connect(f"{dsn} dbname=postgres")),
    r"must be `async def`": lambda dsn: Annotated[AsyncSession, Depends(for_tenant)],
    r"0 database parameters": lambda dsn: str,
    r"without that block": in_transaction,
}


@pytest.mark.parametrize("advice", UNSUPPORTED)
async def test_fastapi_does_not_start(guard, shared_dsn, advice):
    with pytest.raises(ConfigurationError, match=f"cannot guard .*put: .*{advice}"):
        await start(service(guard, UNSUPPORTED[advice](shared_dsn)))


async def test_resource_must_name_parameters_of_the_path(guard, shared_dsn):
    with pytest.raises(ConfigurationError, match=r"names \['key'\]"):
        await start(service(guard, session(url_of(shared_dsn)), "item/{key}"))


async def test_service_starts_if_its_database_cannot_be_checked_yet(guard, shared_dsn, caplog):
    await start(service(guard, session(url_of(shared_dsn))))
    await start(service(guard, Annotated[Session, Depends(for_tenant)]))
    assert not caplog.messages
    await start(service(guard, supplied_by(lambda: psycopg.connect(f"{shared_dsn} dbname=missing"))))
    assert "first write checks it again" in caplog.text


async def test_starlette_does_not_start(guard, shared_dsn):
    engine = create_async_engine(url_of(shared_dsn, "asyncpg"), poolclass=NullPool)
    for database, advice in (
        (lambda: AsyncSession(engine), "`async def`"),
        (lambda: engine, "context manager"),
    ):
        endpoint = starlette.guarded(guard, "item/{id}", "put", database=database)(
            lambda request, write: None
        )
        app = Starlette(routes=[Route("/items/{id}", endpoint, methods=["PUT"])])
        starlette.install(app)
        with pytest.raises(ConfigurationError, match=advice):
            await start(app)


def test_first_write_to_another_database_is_refused(shared_dsn, dsn, name):
    migrate(dsn)
    with Guard(shared_dsn, jwks=JWKS) as guard, psycopg.connect(dsn) as db:
        for _ in range(2):
            with pytest.raises(ConfigurationError, match="not the guard's database"):
                guard.execute(db, ROUTE, request_for(name), create)


@pytest.mark.matrix
def test_sql_ascii_is_named_as_the_cause(postgres, shared_dsn):
    postgres.sql(shared_dsn, "CREATE DATABASE no_encoding ENCODING SQL_ASCII LOCALE 'C' TEMPLATE template0")
    dsn = f"{shared_dsn} dbname=no_encoding"
    with (
        Guard(dsn, jwks=JWKS) as guard,
        psycopg.connect(dsn) as db,
        pytest.raises(ConfigurationError, match=r"SQL_ASCII.*UTF8"),
    ):
        guard.check(db)


def test_guard_needs_postgresql_on_psycopg(shared_dsn):
    for database in ("sqlite:///notes.db", create_engine("sqlite://"), lambda: psycopg2.connect(shared_dsn)):
        with pytest.raises(ConfigurationError, match="postgresql://"):
            Guard(database, jwks=JWKS).start()
    with Guard(url_of(shared_dsn, "asyncpg") + "&ssl=disable&prepared_statement_cache_size=0", jwks=JWKS):
        pass
