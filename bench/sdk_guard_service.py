"""The FastAPI service of sdk_guard.py: that of docs/guides/guard-python.md, with and without its guard."""

import os
from collections.abc import Iterator
from typing import Annotated

from fastapi import Depends, FastAPI, Header
from pydantic import BaseModel
from sqlalchemy import create_engine, text
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

DATABASE_URL = os.environ["DATABASE_URL"].replace("postgresql:", "postgresql+psycopg:")
INSERT_RECORD = text("INSERT INTO records VALUES ('bot', :key, :fingerprint, 200, '[]', :body)")
engine = create_engine(DATABASE_URL, pool_size=int(os.environ["CONNECTIONS"]), max_overflow=0)
app = FastAPI()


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


def current_user(authorization: Annotated[str, Header()]) -> str:
    return authorization.removeprefix("Bearer ")


Db = Annotated[Session, Depends(open_session)]
User = Annotated[str, Depends(current_user)]


def read(id: int, db: Db) -> Price:
    return Price(cents=db.get_one(Product, id).cents)


def edit(id: int, price: Price, db: Db, user: User) -> Price:
    db.get_one(Product, id).cents = price.cents
    db.commit()
    return price


def edit_with_record(
    id: int, price: Price, db: Db, user: User, idempotency_key: Annotated[str, Header()]
) -> Price:
    body = price.model_dump_json()
    db.execute(INSERT_RECORD, {"key": idempotency_key, "fingerprint": body, "body": body.encode()})
    return edit(id, price, db, user)


def agent(user: User) -> str | None:
    return user


if "RINGFENCE_URL" in os.environ:
    # The baseline must not import the guard, which patches the driver.
    from ringfence.guard import Guard
    from ringfence.guard.fastapi import guard_router
    from ringfence.guard.sqlalchemy import protect_models

    app.get("/products/{id}")(read)
    app.put("/products/{id}")(edit)
    guard_router(
        Guard(DATABASE_URL, agent=agent),
        app,
        models=protect_models(Base, prefix="shop"),
        database=open_session,
        direct={"/products/{id}": "shop/products/{id}"},
    )
else:
    app.put("/products/{id}")(edit_with_record)
