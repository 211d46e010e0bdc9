"""FastAPI with a SQLAlchemy session, which keeps one connection so that it can hold an advisory lock."""

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from typing import Annotated, Any

import _orders
from _orders_api import add_copy_routes, add_indirect_routes, app, checked, shared
from fastapi import Depends, Header, Request
from fastapi.responses import JSONResponse
from sqlalchemy import create_engine, text
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session

engine = create_engine(_orders.DATABASE_URL.replace("postgresql:", "postgresql+psycopg:"))


def open_session() -> Iterator[Session]:
    with engine.connect() as connection, Session(connection) as session:
        yield session


Db = Annotated[Session, Depends(open_session)]


class Statements:
    def __init__(self, session: Session) -> None:
        self._session, self._depth = session, 0

    def sql(self, query: str) -> Any:
        with nullcontext() if self._depth else self._session.begin():
            result = self._session.connection().execute(text(query))
            return result.scalar() if result.returns_rows else None

    @contextmanager
    def transaction(self) -> Iterator[None]:
        with self._session.begin_nested() if self._depth else self._session.begin():
            self._depth += 1
            try:
                yield
            finally:
                self._depth -= 1


@app.patch("/orders/{id}/edit")
@shared
def edit(id: int, db: Db) -> JSONResponse:
    return respond(id, "edit", db)


@app.patch("/checked/{id}")
@checked
def take_fee(id: int, db: Db) -> JSONResponse:
    Statements(db).sql(f"SELECT take_fee({id})")
    return JSONResponse({})


@add_copy_routes
def copy(id: int, request: Request, db: Db) -> JSONResponse:
    return JSONResponse({}, headers=_orders.copy(Statements(db).sql, id, request))


def respond(id: int, habit: str, db: Db, if_match: Annotated[str | None, Header()] = None) -> JSONResponse:
    statements = Statements(db)
    stack = _orders.Stack(statements.sql, statements.transaction, IntegrityError)
    return JSONResponse({}, _orders.Handlers(stack, id, if_match, lambda: edit(id=id, db=db)).run(habit))


add_indirect_routes(open_session, lambda id, db: respond(id, "edit", db))
app.patch("/orders/{id}/{habit}")(shared(respond))
_orders.serve(app)
