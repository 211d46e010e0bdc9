"""The routes of `examples/shop`, and one that deletes a product. An edit reads an undeclared header."""

import os
from collections.abc import Iterator
from typing import Annotated, Any

import psycopg
import uvicorn
from fastapi import Depends, FastAPI, Request
from ringfence.guard import Guard
from ringfence.guard.fastapi import etag, guarded, install

PRODUCT = "product/{id}"

guard = Guard(os.environ["DATABASE_URL"])
app = FastAPI(lifespan=guard.lifespan)
install(app)


def connect() -> Iterator[psycopg.Connection[Any]]:
    with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as connection:
        yield connection


Db = Annotated[psycopg.Connection[Any], Depends(connect)]


@app.get("/products/{id}")
@etag(guard, PRODUCT)
def read(id: int, db: Db) -> dict[str, int]:
    [(cents,)] = db.execute("SELECT cents FROM products WHERE id = %s", [id])
    return {"cents": cents}


@app.put("/products/{id}")
@guarded(guard, PRODUCT, "edit", protected=True)
def edit(id: int, price: dict[str, int], request: Request, db: Db) -> dict[str, int]:
    cents = price["cents"] * int(request.headers.get("X-Factor", 1))
    db.execute("UPDATE products SET cents = %s WHERE id = %s", [cents, id])
    return price


@app.delete("/products/{id}", status_code=204)
@guarded(guard, PRODUCT, "delete", protected=True)
def delete(id: int, db: Db) -> None:
    db.execute("DELETE FROM products WHERE id = %s", [id])


@app.post("/products")
@guarded(guard, "products/new", "create", protected=True, creates=True)
def create(price: dict[str, int], db: Db) -> Any:
    [(id,)] = db.execute("INSERT INTO products (cents) VALUES (%s) RETURNING id", [price["cents"]])
    return id


uvicorn.run(app, host="127.0.0.1", port=int(os.environ["PORT"]), log_level="warning")
