"""Handlers that commit and roll back leave the same rows with and without the guard."""

import inspect
from contextlib import suppress

import psycopg
import pytest
from ringfence import ConfigurationError
from ringfence.guard import Route
from ringfence.guard._database.database import entered, resolved, run_blocking
from sqlalchemy import event, text
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session

from guard.sql.support import PREVIEW

from .support import Note, result

ROUTE = Route("note/{id}", "edit", protected=True)


async def script(db, note):
    is_psycopg = hasattr(db, "pgconn")

    async def append(value):
        query = f"UPDATE notes SET text = text || {value} WHERE id = {note.id}"
        await resolved(db.execute(query if is_psycopg else text(query)))

    await append("'1'")
    await resolved(db.commit())
    await append("'2'")
    await resolved(db.rollback())
    async with entered(db.transaction() if is_psycopg else db.begin()):
        await append("'3'")
    await resolved(db.rollback())
    with suppress(IntegrityError, psycopg.IntegrityError):
        async with entered(db.transaction() if is_psycopg else db.begin()):
            await append("'4'")
            await append("NULL")
    await append("'5'")
    await resolved(db.commit())


@pytest.mark.anyio
async def test_commits_become_durable_only_with_the_guards(guard, db, note, make_note):
    async def write(row, status):
        async def handler(_):
            await script(db, row)
            assert row.text == "old"
            return {"error": "own"}, status

        request = note.request(note.headers())
        if inspect.iscoroutinefunction(db.commit):
            return result(await guard.execute_async(db, ROUTE, request, handler))
        return result(guard.execute(db, ROUTE, request, lambda write: run_blocking(handler(write))))

    other = make_note()
    assert await write(note, 409) == (409, "own")
    assert await write(other, 200) == (403, "out_of_scope")
    assert note.text == other.text == "old"

    assert await write(note, 200) == (200, "created")
    await script(db, other)
    assert note.text == other.text != "old"


def test_a_commit_needs_the_owners_consent(note, engine):
    def handler(write):
        write.db.get(Note, note.id).text = "agent"
        write.db.commit()

    with Session(engine) as db, pytest.raises(ConfigurationError, match="commits=True"):
        note.write(note.headers(), handler, db=db)
    assert note.text == "old"


@pytest.mark.parametrize("has_read", [False, True])
def test_hooks_run_once_after_the_real_commit(note, engine, has_read):
    def handler(write):
        write.db.get(Note, note.id).text = None
        with suppress(IntegrityError):
            write.db.commit()
        write.db.rollback()
        write.db.get(Note, note.id).text = "agent"
        event.listen(write.db, "after_commit", lambda _: seen.append("added"))
        write.db.commit()
        write.db.close()

    def write(headers):
        seen.clear()
        with Session(engine) as db:
            event.listen(db, "after_commit", lambda _: seen.append(note.text))
            if has_read:
                db.get(Note, note.id)
            return result(note.write(headers, handler, db=db, previews=True))[1], seen

    seen, headers = [], note.headers()
    assert write(headers | PREVIEW) == ("previewed", [])
    assert write(headers) == ("created", ["agent", "added"])
    assert write(headers) == ("replayed", [])
    assert write(headers | {"Idempotency-Key": "other"}) == ("stale_version", [])
