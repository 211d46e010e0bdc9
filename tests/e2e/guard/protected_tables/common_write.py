"""The common write: it updates its own row, and has a read position and a receipt."""

import json
import uuid
from collections.abc import Callable

import psycopg

from guard.sql.grants import Grant
from guard.sql.support import Json, value

from .shop import direct_read, position
from .support import grant_for, transaction

ITEMS = """CREATE TABLE items (id integer PRIMARY KEY, cents integer DEFAULT 0);
    INSERT INTO items VALUES (1), (2); SELECT ringfence.protect('items', 'item/{id}');"""
UPDATE = "UPDATE items SET cents = cents + 1 WHERE id = 1;"
BEGIN = """SELECT verdict, handle FROM ringfence.begin_write(%s, %s, 'sha256:0', 'item/1', 'edit',
    positions => %s, is_protected => true, check_statements => true, check_positions => 'rows')"""
FINISH = "SELECT ringfence.finish_write(%s, 200, '[]', '', '{}')"


def read(database: psycopg.Connection, *further: str) -> str:
    """Return the header that an SDK sends after direct reads inside `retry_on_conflict`."""
    seen = position(database)
    reads = [direct_read(database, "item/1"), *(f"{resource}={seen}" for resource in further)]
    return ",".join([seen, *reads, "reads=checked", f"writer={uuid.uuid4().hex}"])


def send(
    database: psycopg.Connection, positions: str, handle: Callable[[], object], grant: Grant | None = None
) -> Json:
    """Make the calls of a write in the caller's transaction."""
    claims = json.dumps((grant or grant_for("item/1")).claims)
    [(verdict, token)] = database.execute(BEGIN, [claims, str(uuid.uuid4()), positions])
    if verdict["verdict"] == "refused":
        value(database, "SELECT ringfence.reject(%s)", verdict)
    handle()
    [(result,)] = database.execute(FINISH, [token])
    return dict(result)


def common_write(
    database: psycopg.Connection, handler: str = UPDATE, before_handler: Callable[[], object] = lambda: None
) -> Json:
    positions = read(database)
    with transaction(database) as result:
        result |= send(database, positions, lambda: (before_handler(), database.execute(handler)))
    return result
