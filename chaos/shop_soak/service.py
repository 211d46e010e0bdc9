"""The shop: that of the Python guard's guide, with more columns and routes."""

import json
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import psycopg
import uvicorn
from fastapi import Depends, FastAPI, Header, HTTPException
from pydantic import BaseModel
from ringfence.guard import Guard, migrate
from ringfence.guard.fastapi import etag, guarded, install
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session

from .plan import FIRST_BUSY, WINDOW
from .settings import Settings

MAX_LABEL_LENGTH = 12
# The time between loading and saving a row, in which a sale is most easily lost.
LOADED_S = 0.05

Declaration = Callable[..., Callable[[Any], Any]]


class Change(BaseModel):
    reference: str
    value: int | str | dict[str, int] = 0


def create_tables(settings: Settings) -> None:
    with psycopg.connect(settings.dsn) as db:
        db.execute(Path(__file__).with_name("schema.sql").read_bytes())
        if settings.is_guarded:
            migrate(db)
            db.execute("SELECT ringfence.protect('products', 'product/{id}', independent => '{stock}')")
        for first in (1, FIRST_BUSY):
            ids = [first, first + settings.jobs + 2 * WINDOW]
            db.execute("INSERT INTO products (id) SELECT generate_series(%s::int, %s::int)", ids)


def agent(authorization: Annotated[str, Header()]) -> str | None:
    return "bot" if authorization == "Bearer bot-token" else None


def write(db: Session, statement: str, change: Change, id: int = 0, **others: object) -> dict[str, int]:
    values = {"id": id, **change.model_dump(), **others}
    db.execute(text("SELECT set_config('soak.reference', :reference, true)"), values)
    if not (row := db.execute(text(f"{statement} RETURNING id"), values).first()):
        raise HTTPException(404)
    db.commit()
    return {"id": row.id}


def undeclared(*_: object, **__: object) -> Callable[[Any], Any]:
    return lambda handler: handler


def create_app(settings: Settings) -> tuple[FastAPI, Declaration, Declaration]:
    """Return an application without routes, and the decorators for its direct read and for its writes."""
    if not settings.is_guarded:
        return FastAPI(), undeclared, undeclared

    guard = Guard(settings.dsn, agent=agent)
    app = FastAPI(lifespan=guard.lifespan)
    install(app)
    # A crash right after a real commit would leave an unknown outcome, for which the soak has no operator.
    writes = partial(guarded, guard, protected=True, atomic=True)
    return app, partial(etag, guard, direct=True), writes


def serve(settings: Settings) -> None:
    engine = create_engine(
        "postgresql+psycopg://", creator=lambda: psycopg.connect(settings.dsn), pool_pre_ping=True
    )
    app, reads, writes = create_app(settings)

    def open_session() -> Iterator[Session]:
        with Session(engine) as session:
            yield session

    session = Depends(open_session)

    @app.get("/products")
    def list_products(first: int, db: Session = session) -> list[dict[str, Any]]:
        query = text("SELECT * FROM products WHERE id >= :first ORDER BY id LIMIT :limit")
        return [row._asdict() for row in db.execute(query, {"first": first, "limit": WINDOW})]

    @app.get("/products/{id}")
    @reads("product/{id}")
    def read(id: int, db: Session = session) -> dict[str, Any]:
        if not (row := db.execute(text("SELECT * FROM products WHERE id = :id"), {"id": id}).first()):
            raise HTTPException(404)
        return row._asdict()

    @app.put("/products/{id}/cents")
    @writes("product/{id}", "reprice")
    def discount(id: int, change: Change, db: Session = session) -> dict[str, int]:
        return write(db, "UPDATE products SET cents = :value WHERE id = :id", change, id)

    @app.put("/products/{id}/price")
    @writes("product/{id}", "reprice", disregards_independent=True)
    def reprice(id: int, change: Change, db: Session = session) -> dict[str, int]:
        """Save the whole row, as many ORMs do."""
        row = db.execute(text("SELECT stock, label FROM products WHERE id = :id"), {"id": id}).one()
        time.sleep(LOADED_S)
        statement = "UPDATE products SET cents = :value, stock = :stock, label = :label WHERE id = :id"
        return write(db, statement, change, id, **row._asdict())

    @app.post("/deliveries")
    @writes("product", "edit")
    def deliver(change: Change, db: Session = session) -> dict[str, int]:
        statement = "UPDATE products SET stock = value::int FROM json_each_text(:stocks) WHERE id = key::int"
        return write(db, statement, change, stocks=json.dumps(change.value))

    @app.put("/products/{id}/stock")
    @writes("product/{id}", "edit")
    def restock(id: int, change: Change, db: Session = session) -> dict[str, int]:
        return write(db, "UPDATE products SET stock = :value WHERE id = :id", change, id)

    @app.put("/products/{id}/label")
    @writes("product/{id}", "edit")
    def relabel(id: int, change: Change, db: Session = session) -> dict[str, int]:
        if len(str(change.value)) > MAX_LABEL_LENGTH:
            raise HTTPException(422, "the label is too long")
        return write(db, "UPDATE products SET label = :value WHERE id = :id", change, id)

    @app.delete("/products/{id}")
    @writes("product/{id}", "delete")
    def remove(id: int, change: Change, db: Session = session) -> dict[str, int]:
        return write(db, "DELETE FROM products WHERE id = :id", change, id)

    @app.post("/products")
    @writes("products/new", "create", creates=True)
    def create(change: Change, db: Session = session) -> dict[str, int]:
        return write(db, "INSERT INTO products (label) VALUES (:value)", change)

    @app.post("/products/{id}/purge")
    @writes("product/{id}", "edit")
    def purge(id: int, change: Change, db: Session = session) -> dict[str, int]:
        raise HTTPException(410, "products can no longer be purged")

    uvicorn.run(app, port=settings.shop_port, access_log=False, timeout_keep_alive=600)
