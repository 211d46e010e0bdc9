"""FastAPI with SQLModel. A dependency loads the note."""

from collections.abc import Iterator
from typing import Annotated, Any

import _notes
from _fastapi import Charge, Edit, Mode, app, guard, respond
from fastapi import Depends, Form, Response
from ringfence.guard import Write
from ringfence.guard.fastapi import guarded
from sqlmodel import Field, Session, SQLModel, create_engine

engine = create_engine(_notes.url_for("psycopg"), pool_size=40)


class Note(SQLModel, table=True):
    __tablename__ = "notes"

    id: str = Field(primary_key=True)
    version: int = 0
    text: str = ""


def open_session() -> Iterator[Session]:
    with Session(engine) as session:
        yield session


Db = Annotated[Session, Depends(open_session)]


def load(id: str, db: Db) -> Note | None:
    return db.get(Note, id)


Row = Annotated[Note | None, Depends(load)]


def save(id: str, edit: Edit, row: Row, db: Db, write: Write, response: Response) -> Any:
    version = write.next_version(row.version if row else None)
    note = row or Note(id=id)
    note.version, note.text = version, edit.text
    db.add(note)
    _notes.edit(_notes.session_handle(db), id, edit.fault)
    return respond(id, edit, write, response)


@app.put("/v1/notes/{id}")
@guarded(guard, "note/{id}", "edit", previews=True)
def put(id: str, edit: Edit, row: Row, db: Db, write: Write, response: Response, mode: Mode = None) -> Any:
    return save(id, edit, row, db, write, response)


@app.post("/v1/notes/{id}/form")
@guarded(guard, "note/{id}", "edit")
def submit(id: str, text: Annotated[str, Form()], row: Row, db: Db, write: Write, response: Response) -> Any:
    return save(id, Edit(text=text), row, db, write, response)


@app.post("/v1/notes/{id}/charges", status_code=201)
@guarded(guard, "note/{id}", "charge", versioned=False, previews=True, effect=_notes.CHARGE)
def charge(id: str, body: Charge, db: Db, write: Write) -> dict[str, str]:
    return _notes.charge(write.claim(), id, body.reference)


_notes.serve(app)
