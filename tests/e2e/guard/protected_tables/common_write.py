"""The common write: it updates its own row, and has a read position and a receipt."""

import uuid
from collections.abc import Callable

import psycopg

from guard.sql.grants import Grant
from guard.sql.support import Json

from .shop import checked, direct_read, position
from .support import admit, grant_for, guarded

ITEMS = """CREATE TABLE items (id integer PRIMARY KEY, cents integer DEFAULT 0);
    INSERT INTO items VALUES (1), (2); SELECT ringfence.protect('items', 'item/{id}');"""
UPDATE = "UPDATE items SET cents = cents + 1 WHERE id = 1;"


def read(database: psycopg.Connection, *further: str) -> str:
    """Return the header that an SDK sends after direct reads inside `retry_on_conflict`."""
    seen = position(database)
    reads = [direct_read(database, "item/1"), *(f"{resource}={seen}" for resource in further)]
    return ",".join([seen, *reads, "reads=checked", f"writer={uuid.uuid4().hex}"])


def attempt_with(positions: str, grant: Grant | None = None) -> Json:
    return checked(positions, resource="item/1", action="edit", grant=(grant or grant_for("item/1")).claims)


def send(
    database: psycopg.Connection, positions: str, handle: Callable[[], object], grant: Grant | None = None
) -> Json:
    """Make the calls of a write in the caller's transaction."""
    admitted = admit(database, attempt_with(positions, grant))
    handle()
    return admitted.finish()


def common_write(
    database: psycopg.Connection, handler: str = UPDATE, before_handler: Callable[[], object] = lambda: None
) -> Json:
    with guarded(database, attempt_with(read(database))) as result:
        before_handler()
        database.execute(handler)
    return result
