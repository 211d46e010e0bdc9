"""The parts of the notes service that do not depend on a framework. See ../README.md."""

import asyncio
import json
import os
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from typing import Any

import psycopg
from ringfence.guard import Claim, ExternalEffect, Rejection, Write, version_headers

DATABASE_URL = os.environ["DATABASE_URL"]
PROVIDER_URL = os.environ.get("PROVIDER_URL", DATABASE_URL)
JWKS = json.loads(os.environ.get("JWKS", "null"))
PORT = int(os.environ["PORT"])
CHARGE = ExternalEffect(2, lookup=True)
READ = "SELECT version FROM notes WHERE id = %s"
STORE = """INSERT INTO notes VALUES (%s, %s, %s)
    ON CONFLICT (id) DO UPDATE SET version = excluded.version, text = excluded.text"""
_SCHEMA = """
    CREATE TABLE IF NOT EXISTS notes (id text PRIMARY KEY, version bigint NOT NULL, text text NOT NULL);
    CREATE TABLE IF NOT EXISTS edits (note text NOT NULL);
    CREATE TABLE IF NOT EXISTS deferred (value integer UNIQUE DEFERRABLE INITIALLY DEFERRED)"""
_CHARGES = "CREATE TABLE IF NOT EXISTS charges (note text, key text, reference text)"
_SHOW = """SELECT text, version, (SELECT count(*) FROM edits WHERE note = wanted)
    FROM CAST(%s AS text) AS wanted LEFT JOIN notes ON id = wanted"""

with psycopg.connect(DATABASE_URL) as _connection:
    _connection.execute(_SCHEMA)
with psycopg.connect(PROVIDER_URL) as _connection:
    _connection.execute(_CHARGES)


def _query(url: str, query: str, *values: object) -> list[Any]:
    with psycopg.connect(url, autocommit=True) as connection:
        return connection.execute(query, values).fetchall()


def show(id: str) -> tuple[dict[str, Any], int, dict[str, str]]:
    """Return the body, status and headers for a read of a note."""
    [(text, version, edits)] = _query(DATABASE_URL, _SHOW, id)
    return (
        {"text": text, "edits": edits},
        200 if version or edits else 404,
        version_headers(version) if version else {},
    )


def charges(id: str) -> dict[str, list[str]]:
    rows = _query(PROVIDER_URL, "SELECT reference FROM charges WHERE note = %s", id)
    return {"charges": [row[0] for row in rows]}


def charge(claim: Claim, id: str, reference: str) -> dict[str, str]:
    """Call a provider that does not deduplicate."""
    if not _query(PROVIDER_URL, "SELECT FROM charges WHERE key = %s", claim.stable_key):
        _query(
            PROVIDER_URL,
            "INSERT INTO charges VALUES (%s, %s, %s) RETURNING 1",
            id,
            claim.stable_key,
            reference,
        )
        time.sleep(0.02)
    claim.reference = reference
    return {"reference": reference}


async def charge_async(claim: Claim, id: str, reference: str) -> dict[str, str]:
    return await asyncio.to_thread(charge, claim, id, reference)


def status_for(write: Write) -> int:
    return 200 if write.previous_version else 201


def location(id: str) -> dict[str, str]:
    return {"location": f"/v1/notes/{id}"}


def chunks() -> Iterator[bytes]:
    yield from (b'{"text":', b'"streamed"}')


@dataclass
class Handle:
    """A handler's access to its transaction, in the terms of its stack."""

    sql: Callable[[str], object]
    rollback: Callable[[], object]
    nested: Callable[[], AbstractContextManager[Any]]


def edit(db: Handle, id: str, fault: str | None) -> None:
    """Record an edit, then act out each fault that is not a kind of response."""
    insert = "INSERT INTO edits VALUES ('{}')".format(id.replace("'", "''"))
    db.sql(insert)
    if fault == "reject":
        raise Rejection("invariant_violated", "the handler rejects this note")
    if fault == "commit":
        db.sql("COMMIT")
    if fault in ("raise", "commit", "respond"):
        raise RuntimeError("the handler fails")
    if fault == "rollback":
        for roll_back in (db.rollback, lambda: db.sql("ROLLBACK")):
            with suppress(Exception):
                roll_back()
        db.sql(insert)
    if fault == "nested":
        with suppress(Exception), db.nested():
            db.sql(insert)
            db.sql("SELECT 1 / 0")
        db.sql(insert)
    if fault == "swallow":
        with suppress(Exception):
            db.sql("SELECT 1 / 0")
    if fault == "deferred":
        db.sql("INSERT INTO deferred VALUES (1), (1)")


def psycopg_handle(db: psycopg.Connection[Any]) -> Handle:
    return Handle(db.execute, db.rollback, db.transaction)


def session_handle(session: Any) -> Handle:
    from sqlalchemy import text

    return Handle(lambda sql: session.execute(text(sql)), session.rollback, session.begin_nested)


def url_for(driver: str) -> str:
    return DATABASE_URL.replace("postgresql:", f"postgresql+{driver}:")


def serve(app: Any) -> None:
    import uvicorn

    uvicorn.run(app, host="127.0.0.1", port=PORT, log_level="warning")
