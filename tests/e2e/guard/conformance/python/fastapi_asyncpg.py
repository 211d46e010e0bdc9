"""FastAPI with an async SQLAlchemy session on asyncpg. A dependency loads the note."""

from collections.abc import AsyncIterator
from typing import Annotated, Any

import _notes
from _fastapi import Charge, Edit, Mode, app, guard, respond
from _models import Note
from fastapi import Depends, Form, Response
from ringfence.guard import Write
from ringfence.guard.fastapi import guarded
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

engine = create_async_engine(_notes.url_for("asyncpg"), pool_size=40)


async def open_session() -> AsyncIterator[AsyncSession]:
    async with AsyncSession(engine) as session:
        yield session


Db = Annotated[AsyncSession, Depends(open_session)]


async def load(id: str, db: Db) -> Note | None:
    return await db.get(Note, id)


Row = Annotated[Note | None, Depends(load)]


async def save(id: str, edit: Edit, row: Row, db: Db, write: Write, response: Response) -> Any:
    version = write.next_version(row.version if row else None)
    note = row or Note(id=id)
    note.version, note.text = version, edit.text
    db.add(note)
    await db.run_sync(lambda session: _notes.edit(_notes.session_handle(session), id, edit.fault))
    return respond(id, edit, write, response)


@app.put("/v1/notes/{id}")
@guarded(guard, "note/{id}", "edit", previews=True)
async def put(
    id: str, edit: Edit, row: Row, db: Db, write: Write, response: Response, mode: Mode = None
) -> Any:
    return await save(id, edit, row, db, write, response)


@app.post("/v1/notes/{id}/form")
@guarded(guard, "note/{id}", "edit")
async def submit(
    id: str, text: Annotated[str, Form()], row: Row, db: Db, write: Write, response: Response
) -> Any:
    return await save(id, Edit(text=text), row, db, write, response)


@app.post("/v1/notes/{id}/charges", status_code=201)
@guarded(guard, "note/{id}", "charge", versioned=False, previews=True, effect=_notes.CHARGE)
async def charge(id: str, body: Charge, db: Db, write: Write) -> dict[str, str]:
    return await _notes.charge_async(write.claim(), id, body.reference)


_notes.serve(app)
