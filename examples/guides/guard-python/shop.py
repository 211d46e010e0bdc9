"""The parts of an existing application that the guard does not change: its table, sessions and login."""

from collections.abc import Iterator
from typing import Annotated

from fastapi import Depends, Header, HTTPException
from pydantic import BaseModel
from sqlalchemy import create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

DATABASE_URL = "postgresql+psycopg:///shop"
USERS = {"Bearer ann-token": "ann", "Bearer bot-token": "bot-pricing"}
engine = create_engine(DATABASE_URL)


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
    if authorization not in USERS:
        raise HTTPException(401)
    return USERS[authorization]


Db = Annotated[Session, Depends(open_session)]
User = Annotated[str, Depends(current_user)]
