"""The shop: that of the Python guard's guide, with more columns and routes."""

from collections.abc import Iterator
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

from .plan import WINDOW
from .settings import Settings

MAX_LABEL_LENGTH = 12


class Change(BaseModel):
    reference: str
    value: int | str = 0


def create_tables(settings: Settings) -> None:
    with psycopg.connect(settings.dsn) as db:
        db.execute(Path(__file__).with_name("schema.sql").read_bytes())
        migrate(db)
        db.execute("SELECT ringfence.protect('products', 'product/{id}')")
        db.execute("INSERT INTO products (id) SELECT generate_series(1, %s::int)", [settings.jobs + WINDOW])


def agent(authorization: Annotated[str, Header()]) -> str | None:
    return "bot" if authorization == "Bearer bot-token" else None


def write(db: Session, statement: str, change: Change, id: int = 0) -> dict[str, int]:
    db.execute(text("SELECT set_config('soak.reference', :reference, true)"), change.model_dump())
    if not (row := db.execute(text(f"{statement} RETURNING id"), {"id": id, "value": change.value}).first()):
        raise HTTPException(404)
    db.commit()
    return {"id": row.id}


def serve(settings: Settings) -> None:
    engine = create_engine("postgresql+psycopg://", creator=lambda: psycopg.connect(settings.dsn))
    guard = Guard(settings.dsn, agent=agent, unguarded=[])
    app = FastAPI(lifespan=guard.lifespan)
    install(app)

    def open_session() -> Iterator[Session]:
        with Session(engine) as session:
            yield session

    session = Depends(open_session)

    @app.get("/products/{id}")
    @etag(guard, "product/{id}")
    def read(id: int, db: Session = session) -> dict[str, Any]:
        if not (row := db.execute(text("SELECT * FROM products WHERE id = :id"), {"id": id}).first()):
            raise HTTPException(404)
        return row._asdict()

    @app.put("/products/{id}/cents")
    @guarded(guard, "product/{id}", "reprice", protected=True, commits=True)
    def reprice(id: int, change: Change, db: Session = session) -> dict[str, int]:
        return write(db, "UPDATE products SET cents = :value WHERE id = :id", change, id)

    @app.put("/products/{id}/stock")
    @guarded(guard, "product/{id}", "edit", protected=True, commits=True)
    def restock(id: int, change: Change, db: Session = session) -> dict[str, int]:
        return write(db, "UPDATE products SET stock = :value WHERE id = :id", change, id)

    @app.put("/products/{id}/label")
    @guarded(guard, "product/{id}", "edit", protected=True, commits=True)
    def relabel(id: int, change: Change, db: Session = session) -> dict[str, int]:
        if len(str(change.value)) > MAX_LABEL_LENGTH:
            raise HTTPException(422, "the label is too long")
        return write(db, "UPDATE products SET label = :value WHERE id = :id", change, id)

    @app.delete("/products/{id}")
    @guarded(guard, "product/{id}", "delete", protected=True, commits=True)
    def remove(id: int, change: Change, db: Session = session) -> dict[str, int]:
        return write(db, "DELETE FROM products WHERE id = :id", change, id)

    @app.post("/products")
    @guarded(guard, "products/new", "create", protected=True, commits=True, creates=True)
    def create(change: Change, db: Session = session) -> dict[str, int]:
        return write(db, "INSERT INTO products (label) VALUES (:value)", change)

    @app.post("/products/{id}/purge")
    @guarded(guard, "product/{id}", "edit", protected=True, commits=True)
    def purge(id: int, change: Change, db: Session = session) -> dict[str, int]:
        raise HTTPException(410, "products can no longer be purged")

    uvicorn.run(app, port=settings.shop_port, access_log=False, timeout_keep_alive=600)
