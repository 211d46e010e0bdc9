"""A guarded FastAPI service. Start it with `uvicorn fastapi_app:app --port 8080`."""

from collections.abc import Iterator
from typing import Annotated

from fastapi import Depends, FastAPI, Response
from pydantic import BaseModel
from ringfence.guard import Guard, Rejection, Write, version_headers
from ringfence.guard.fastapi import guarded, install
from sqlalchemy import create_engine
from sqlalchemy.orm import Session

from models import Base, Note

DATABASE_URL = "postgresql+psycopg:///notes"
engine = create_engine(DATABASE_URL)
Base.metadata.create_all(engine)

guard = Guard(DATABASE_URL)
app = FastAPI(lifespan=guard.lifespan)
install(app)


class Content(BaseModel):
    text: str


def open_session() -> Iterator[Session]:
    with Session(engine) as session:
        yield session


Db = Annotated[Session, Depends(open_session)]


@app.get("/v1/notes/{id}")
def read(id: str, db: Db, response: Response) -> Content:
    if not (note := db.get(Note, id)):
        raise Rejection("not_found", "the note does not exist")
    response.headers.update(version_headers(note.version, f"note/{id}"))
    return Content(text=note.text)


@app.put("/v1/notes/{id}")
@guarded(guard, "note/{id}", "edit")
def edit(id: str, content: Content, db: Db, write: Write) -> Content:
    note = db.get(Note, id) or Note(id=id)
    note.version = write.next_version(note.version)
    note.text = content.text
    db.add(note)
    return content
