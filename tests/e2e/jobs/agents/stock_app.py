"""A FastAPI service whose writes are checked against read positions. The stock changes independently."""

import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Annotated
from urllib.parse import quote

from fastapi import Depends, FastAPI, HTTPException, Response
from fastapi.responses import PlainTextResponse, RedirectResponse
from psycopg import Connection
from psycopg_pool import ConnectionPool
from pydantic import BaseModel
from ringfence.guard import Guard, migrate
from ringfence.guard.fastapi import etag, guarded, install

DSN = os.environ["DATABASE_URL"]
PRODUCT, NOTE = "product/{id}", "note/{id}"

with Connection.connect(DSN) as setup:
    migrate(setup)
    setup.execute("CREATE TABLE products (id text PRIMARY KEY, price int, stock int)")
    setup.execute("SELECT ringfence.protect('products', %s, independent => '{stock}')", [PRODUCT])
    # A discount withdraws its product's offer, which is another resource.
    setup.execute("CREATE TABLE offers (id text PRIMARY KEY, price int)")
    setup.execute("SELECT ringfence.protect('offers', 'offer/{id}')")
    setup.execute("CREATE TABLE notes (id text PRIMARY KEY, text text)")
    setup.execute("SELECT ringfence.protect('notes', %s)", [NOTE])
    # Each row makes a customer buy its product while a handler runs.
    setup.execute("CREATE TABLE races (id text, number serial)")

# A new session would compile the guard's functions again, which costs more than the request.
pool = ConnectionPool(DSN, min_size=1, max_size=40, open=True)


def connect() -> Iterator[Connection]:
    with pool.connection() as db:
        yield db


def buy_if_racing(id: str) -> None:
    with pool.connection() as customer:
        take_race = "DELETE FROM races WHERE number = (SELECT min(number) FROM races WHERE id = %s)"
        if customer.execute(take_race, [id]).rowcount:
            customer.execute("UPDATE products SET stock = stock - 1 WHERE id = %s", [id])


class Change(BaseModel):
    value: int
    others: list[str] = []


class Text(BaseModel):
    text: str


Db = Annotated[Connection, Depends(connect)]
customers = ThreadPoolExecutor(1)
guard = Guard(DSN, unguarded=["POST /products", "POST /people/{id}"])
app = FastAPI(lifespan=guard.lifespan)
install(app)


@app.get("/products")
@app.post("/products")
def search(db: Db) -> list[int]:
    return [price for (price,) in db.execute("SELECT price FROM products")]


@app.get("/products/{id}/price")
@etag(guard, PRODUCT, direct=True)
def read(id: str, db: Db) -> list[int]:
    if row := db.execute("SELECT price, stock FROM products WHERE id = %s", [id]).fetchone():
        return list(row)
    raise HTTPException(404)


@app.get("/products/{id}/offer")
@etag(guard, "offer/{id}", direct=True)
def read_offer(id: str, db: Db) -> list[int]:
    return [price for (price,) in db.execute("SELECT price FROM offers WHERE id = %s", [id])]


@app.post("/products/{id}/edit")
@guarded(guard, PRODUCT, "edit", protected=True, positions=True)
def upsert(id: str, change: Change, db: Db) -> str:
    sql = "INSERT INTO products VALUES (%s, %s, 5) ON CONFLICT (id) DO UPDATE SET price = excluded.price"
    for each in [id, *change.others]:
        db.execute(sql, [each, change.value])
    return f"costs {change.value}"


@app.post("/products/{id}/discount")
@guarded(guard, PRODUCT, "discount", protected=True, positions=True, disregards_independent=True)
def save_whole_row(id: str, change: Change, db: Db) -> int:
    [(stock,)] = db.execute("SELECT stock FROM products WHERE id = %s", [id])
    customers.submit(buy_if_racing, id).result()
    db.execute("UPDATE products SET price = %s, stock = %s WHERE id = %s", [change.value, stock, id])
    db.execute("DELETE FROM offers WHERE id = ANY (%s)", [[id, *change.others]])
    return change.value


@app.post("/products/{id}/launch")
@guarded(guard, PRODUCT, "discount", protected=True, positions=True)
def create_at_a_discount(id: str, change: Change, db: Db) -> int:
    db.execute("INSERT INTO products VALUES (%s, %s, 5)", [id, change.value])
    return change.value


@app.put("/products/{id}/price")
@guarded(guard, PRODUCT, "edit", protected=True, positions=True)
def save_stock(id: str, change: Change, db: Db) -> None:
    db.execute("UPDATE products SET stock = %s WHERE id = %s", [change.value, id])


@app.post("/orders/{id}")
@guarded(guard, "product/{id}/orders", "sell", protected=True, positions=True)
def sell(id: str, change: Change, db: Db) -> str:
    db.execute("UPDATE products SET stock = stock - %s WHERE id = %s", [change.value, id])
    return "sold"


@app.get("/notes/{id}")
@etag(guard, NOTE, direct=True)
def read_note(id: str, db: Db, store: str = "") -> Response:
    """With `store`, the content comes from that file store."""
    [(text,)] = db.execute("SELECT text FROM notes WHERE id = %s", [id])
    return RedirectResponse(f"{store}?text={quote(text)}", 302) if store else PlainTextResponse(text)


@app.put("/notes/{id}")
@guarded(guard, NOTE, "edit", protected=True, positions=True)
def save_note(id: str, note: Text, db: Db) -> None:
    db.execute("UPDATE notes SET text = %s WHERE id = %s", [note.text, id])


@app.post("/notes/{id}/append")
@guarded(guard, NOTE, "append", protected=True, positions=True)
def append_to_note(id: str, note: Text, db: Db) -> Response:
    db.execute("UPDATE notes SET text = text || %s WHERE id = %s", [note.text, id])
    return RedirectResponse(f"/notes/{id}", 303)


@app.post("/notes/{id}/pin")
@guarded(guard, NOTE, "pin", protected=True, positions=True)
def pin_note(id: str, note: Text, db: Db) -> None:
    db.execute("UPDATE notes SET text = text || %s WHERE id = %s", [note.text, id])


@app.post("/people/{id}")
def append_as_a_person(id: str, note: Text, db: Db) -> str:
    sql = (
        "INSERT INTO notes VALUES (%s, %s) ON CONFLICT (id) DO UPDATE SET text = notes.text || excluded.text"
    )
    db.execute(sql, [id, note.text])
    db.commit()
    return str(db.execute("SELECT text FROM notes WHERE id = %s", [id]).fetchall()[0][0])
