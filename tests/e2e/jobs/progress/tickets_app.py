"""A ticket service, guarded as in the Python guide. It also runs on the SDK of 0.2.0."""

import os
from collections.abc import Iterator
from typing import Annotated

from fastapi import APIRouter, Depends, FastAPI, HTTPException, Response
from pydantic import BaseModel, ConfigDict
from ringfence.guard import Guard
from ringfence.guard.fastapi import guard_router
from ringfence.guard.sqlalchemy import protect_models
from sqlalchemy import create_engine, select
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

DATABASE_URL = os.environ["DATABASE_URL"]
engine = create_engine(DATABASE_URL, pool_pre_ping=True)


class Base(DeclarativeBase):
    pass


class Ticket(Base):
    __tablename__ = "tickets"

    id: Mapped[int] = mapped_column(primary_key=True)
    board: Mapped[str]
    status: Mapped[str]
    owner: Mapped[str]
    notes: Mapped[str]


class Fields(BaseModel):
    model_config = ConfigDict(from_attributes=True)

    board: str = ""
    status: str = ""
    owner: str = ""
    notes: str = ""


class Shown(Fields):
    id: int


def open_session() -> Iterator[Session]:
    with Session(engine, expire_on_commit=False) as session:
        yield session


Db = Annotated[Session, Depends(open_session)]
router = APIRouter()


@router.get("/tickets")
def list_board(board: str, db: Db) -> list[Shown]:
    return [Shown.model_validate(each) for each in db.scalars(select(Ticket).filter_by(board=board))]


@router.post("/search")
def search(query: Fields, db: Db) -> list[Shown]:
    return list_board(query.board, db)


@router.get("/tickets/{id}")
def read(id: int, db: Db) -> Shown:
    return Shown.model_validate(db.get_one(Ticket, id))


@router.put("/tickets/{id}")
@router.patch("/tickets/{id}")
def edit(id: int, fields: Fields, db: Db) -> Shown:
    if not (ticket := db.get(Ticket, id)):
        raise HTTPException(404)
    for name, value in fields.model_dump(exclude_unset=True).items():
        setattr(ticket, name, value)
    db.commit()
    return Shown.model_validate(ticket)


@router.post("/tickets")
def create(fields: Fields, db: Db) -> Shown:
    db.add(ticket := Ticket(**fields.model_dump()))
    db.commit()
    return Shown.model_validate(ticket)


@router.post("/private-tickets")
def create_private(fields: Fields, db: Db, response: Response) -> Shown:
    response.headers["Cache-Control"] = "no-store"
    return create(fields, db)


app = FastAPI()
app.include_router(router)
models = protect_models(Base, prefix="shop")
guard = Guard(DATABASE_URL, unguarded=["POST /search"])
guard_router(guard, app, models=models, database=open_session, direct={"/tickets/{id}": "shop/tickets/{id}"})
Base.metadata.create_all(engine)
