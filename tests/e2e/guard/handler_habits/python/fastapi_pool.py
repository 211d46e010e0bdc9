"""FastAPI with a psycopg pool in autocommit."""

from collections.abc import Iterator
from typing import Annotated, Any

import _orders
from _orders_api import add_copy_routes, add_indirect_routes, app, checked, shared
from fastapi import Depends, Request
from fastapi.responses import JSONResponse
from psycopg import Connection, IntegrityError
from psycopg_pool import ConnectionPool

pool = ConnectionPool(_orders.DATABASE_URL, min_size=2, kwargs={"autocommit": True}, open=True)


def connect() -> Iterator[Connection[Any]]:
    with pool.connection() as connection:
        yield connection


Db = Annotated[Connection[Any], Depends(connect)]


@app.patch("/orders/{id}/edit")
@shared
def edit(id: int, request: Request, db: Db) -> JSONResponse:
    return respond(id, "edit", request, db)


@app.patch("/checked/{id}")
@checked
def take_fee(id: int, db: Db) -> JSONResponse:
    db.execute("SELECT take_fee(%s)", [id])
    return JSONResponse({})


@add_copy_routes
def copy(id: int, request: Request, db: Db) -> JSONResponse:
    return JSONResponse({}, headers=_orders.copy(db.execute, id, request))


def respond(id: int, habit: str, request: Request, db: Db) -> JSONResponse:
    stack = _orders.Stack(
        lambda query: _orders.first_value(db.execute(query)), db.transaction, IntegrityError
    )
    if_match = request.headers.get("If-Match")
    handlers = _orders.Handlers(stack, id, if_match, lambda: edit(id=id, request=request, db=db))
    return JSONResponse({}, handlers.run(habit))


without_headers = Request({"type": "http", "headers": []})
add_indirect_routes(connect, lambda id, db: respond(id, "edit", without_headers, db))
app.patch("/orders/{id}/{habit}")(shared(respond))
_orders.serve(app)
