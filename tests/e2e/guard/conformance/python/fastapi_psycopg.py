"""FastAPI with a psycopg pool in autocommit mode. A dependency reads the version as a plain value."""

from collections.abc import Iterator
from typing import Annotated, Any

import _notes
from _fastapi import Charge, Edit, Mode, app, guard, respond
from fastapi import Depends, Form, Response
from psycopg import Connection
from psycopg_pool import ConnectionPool
from ringfence.guard import Write
from ringfence.guard.fastapi import guarded

pool = ConnectionPool(_notes.DATABASE_URL, max_size=40, kwargs={"autocommit": True}, open=True)


def connect() -> Iterator[Connection[Any]]:
    with pool.connection() as connection:
        yield connection


Db = Annotated[Connection[Any], Depends(connect)]


def load(id: str, db: Db) -> Any:
    return db.execute(_notes.READ, [id]).fetchone()


Row = Annotated[tuple[int] | None, Depends(load)]


def save(id: str, edit: Edit, row: Row, db: Db, write: Write, response: Response) -> Any:
    db.execute(_notes.STORE, [id, write.next_version(row[0] if row else None), edit.text])
    _notes.edit(_notes.psycopg_handle(db), id, edit.fault)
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
