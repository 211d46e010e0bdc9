"""A FastAPI shop whose routes compare versions, as those of examples/shop do. Arguments: a DSN and a port."""

import sys
from collections.abc import Iterator
from typing import Annotated

import psycopg
import uvicorn
from fastapi import Depends, FastAPI, Header, HTTPException
from fastapi.responses import RedirectResponse
from pydantic import BaseModel
from ringfence.guard import Guard, migrate
from ringfence.guard.fastapi import etag, guarded, install
from sqlalchemy import create_engine, text
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

DSN, PORT = sys.argv[1:]
USERS = {"Bearer ann-token": "ann", "Bearer bot-token": "bot-pricing"}
engine = create_engine("postgresql+psycopg://", creator=lambda: psycopg.connect(DSN))


class Base(DeclarativeBase):
    pass


class Product(Base):
    __tablename__ = "products"

    id: Mapped[int] = mapped_column(primary_key=True)
    cents: Mapped[int]


class Price(BaseModel):
    cents: int


def open_session() -> Iterator[Session]:
    with Session(engine) as session:
        yield session


def agent(authorization: Annotated[str, Header()]) -> str | None:
    if not (user := USERS.get(authorization)):
        raise HTTPException(401)
    return user if user.startswith("bot-") else None


Db = Annotated[Session, Depends(open_session)]
guard = Guard(DSN, agent=agent)
app = FastAPI(lifespan=guard.lifespan)
install(app)


def save(db: Session, id: int, price: Price) -> None:
    db.get_one(Product, id).cents = price.cents
    db.commit()


@app.get("/products/{id}")
@etag(guard, "product/{id}")
def read(id: int, db: Db) -> Price:
    return Price(cents=db.get_one(Product, id).cents)


@app.put("/products/{id}")
@guarded(guard, "product/{id}", "edit", protected=True, positions=False)
def edit(id: int, price: Price, db: Db) -> Price:
    save(db, id, price)
    return price


@app.post("/products")
@guarded(guard, "products/new", "create", protected=True, positions=False, creates=True)
def create(price: Price, db: Db) -> int:
    db.add(product := Product(cents=price.cents))
    db.commit()
    return product.id


@app.post("/products/{id}/price")
@guarded(guard, "product/{id}", "reprice", protected=True, positions=False)
def reprice(id: int, price: Price, db: Db) -> None:
    save(db, id, price)


@app.post("/products/{id}/form")
@guarded(guard, "product/{id}", "submit", protected=True, positions=False)
def submit(id: int, price: Price, db: Db) -> RedirectResponse:
    save(db, id, price)
    return RedirectResponse(f"/products/{id}", 302)


@app.put("/skus/{sku}")
@guarded(guard, "product/{sku}", "edit_by_sku", protected=True, positions=False)
def edit_by_sku(sku: int, price: Price, db: Db) -> None:
    save(db, sku, price)


if __name__ == "__main__":
    with engine.begin() as connection:
        Base.metadata.create_all(connection)
        migrate(connection)
        connection.execute(text("SELECT ringfence.protect('products', 'product/{id}')"))
    uvicorn.run(app, port=int(PORT))
