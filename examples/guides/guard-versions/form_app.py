"""Adds a route that takes a form and a header, and accepts previews.

Its command looks like `{"body": {"text": "Hallo"}, "headers": {"content-language": "de"}}`.
"""

from typing import Annotated

from fastapi import Form, Header
from ringfence.guard import Write
from ringfence.guard.fastapi import guarded

from fastapi_app import Db, app, guard
from models import Note


@app.post("/v1/notes/{id}/form")
@guarded(guard, "note/{id}", "edit", previews=True)
def submit(
    id: str,
    text: Annotated[str, Form()],
    content_language: Annotated[str, Header()],
    db: Db,
    write: Write,
) -> None:
    note = db.get(Note, id) or Note(id=id)
    note.version = write.next_version(note.version)
    note.text = f"[{content_language}] {text}"
    db.add(note)
