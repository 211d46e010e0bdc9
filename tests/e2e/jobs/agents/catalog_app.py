"""A FastAPI service on a protected table. A product's price and stock are read at different paths."""

import os
from collections.abc import Iterator
from typing import Annotated

from fastapi import Depends, FastAPI, HTTPException
from psycopg import Connection
from psycopg_pool import ConnectionPool
from pydantic import BaseModel
from ringfence.guard import Guard, migrate
from ringfence.guard.fastapi import etag, guarded, install

DSN = os.environ["DATABASE_URL"]
PRODUCT = "product/{id}"

with Connection.connect(DSN) as setup:
    migrate(setup)
    setup.execute("CREATE TABLE products (id text PRIMARY KEY, price int, stock int)")
    setup.execute("SELECT ringfence.protect('products', %s)", [PRODUCT])
    setup.execute("CREATE TABLE offers (id text, price int, number serial PRIMARY KEY)")
    setup.execute("SELECT ringfence.protect('offers', 'offer/{id}', show => '{price}')")

# A new session would compile the guard's functions again, which costs more than the request.
pool = ConnectionPool(DSN, min_size=1, max_size=40, open=True)


def connect() -> Iterator[Connection]:
    with pool.connection() as db:
        yield db


class Change(BaseModel):
    value: int


Db = Annotated[Connection, Depends(connect)]
guard = Guard(DSN)
app = FastAPI(lifespan=guard.lifespan)
install(app)


@app.get("/products")
def prices(db: Db) -> list[int]:
    return [price for (price,) in db.execute("SELECT price FROM products")]


@app.get("/products/{id}/offer")
@etag(guard, "offer/{id}")
def count_offers(id: str, db: Db) -> int:
    return db.execute("SELECT FROM offers WHERE id = %s", [id]).rowcount


@app.get("/products/{id}/{field}")
@etag(guard, PRODUCT)
def read(id: str, field: str, db: Db) -> int:
    row = db.execute("SELECT to_jsonb(products) ->> %s FROM products WHERE id = %s", [field, id]).fetchone()
    if not (row and row[0]):
        raise HTTPException(404)
    return int(row[0])


def add_price_route(action: str) -> None:
    @app.post(f"/products/{{id}}/{action}")
    @guarded(guard, PRODUCT, action, protected=True, positions=False, previews=True)
    def set_price(id: str, change: Change, db: Db) -> int:
        db.execute("UPDATE products SET price = %s WHERE id = %s", [change.value, id])
        return change.value


# The policy holds `discount` for approval, and denies `dump`.
for name in ("edit", "reprice", "discount", "dump"):
    add_price_route(name)


@app.post("/products/{id}/clearance")
@guarded(guard, PRODUCT, "discount", protected=True, positions=False, summary=True)
def clear(id: str, change: Change, db: Db) -> int:
    db.execute("UPDATE products SET price = %s WHERE id = %s", [change.value, id])
    db.execute("DELETE FROM offers WHERE id = %s", [id])
    return change.value


class Move(Change):
    id: str


@app.post("/products/any/move")
@guarded(guard, "product/{command[id]}", "edit", protected=True, positions=False)
def move(change: Move, db: Db) -> int:
    db.execute("UPDATE products SET price = %s WHERE id = %s", [change.value, change.id])
    return change.value


@app.post("/products/{id}/copy")
@guarded(guard, "products/new", "create", protected=True, positions=False, creates=True)
def copy(id: str, change: Change, db: Db) -> str:
    sql = "INSERT INTO products VALUES (%s || '-' || gen_random_uuid(), %s, 5) RETURNING id"
    [(created,)] = db.execute(sql, [id, change.value])
    return str(created)


@app.post("/products/{id}/undeclared")
def undeclared(id: str) -> None:
    pass


@app.post("/products/{id}/restock")
@guarded(guard, PRODUCT, "restock", protected=True, positions=False, versioned=False)
def restock(id: str, change: Change, db: Db) -> int:
    db.execute("UPDATE products SET stock = stock + %s WHERE id = %s", [change.value, id])
    return change.value
