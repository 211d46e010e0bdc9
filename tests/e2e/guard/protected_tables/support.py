"""An application's tables, and an agent that calls the SQL functions as a guard does."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from weakref import WeakSet

import psycopg

from guard.python_sdk.support import temporary_database
from guard.sql.grants import Grant
from guard.sql.support import Json, migrations, value
from harness import Postgres

from . import calls, released

TABLES = """
    CREATE TABLE notes (id integer PRIMARY KEY, body text DEFAULT '', meta json DEFAULT '{}', last_seen date,
        parent integer REFERENCES notes ON DELETE CASCADE ON UPDATE CASCADE DEFERRABLE INITIALLY DEFERRED);
    CREATE TABLE comments (id integer PRIMARY KEY,
        note_id integer REFERENCES notes ON DELETE CASCADE ON UPDATE CASCADE DEFERRABLE INITIALLY DEFERRED,
        body text DEFAULT '');
    INSERT INTO notes VALUES (1), (2), (3);
    INSERT INTO comments VALUES (11, 1), (12, 1), (21, 2), (22, 2);"""
PROTECT = """
    SELECT ringfence.protect('notes', 'note/{id}', ignore => '{last_seen}');
    SELECT ringfence.protect('comments', 'note/{note_id}');"""
# This compacts all change records, and evicts no response of the last day.
MAINTAIN = "SELECT ringfence.maintain('cluster', 'default', 86400000);"
OK = "succeeded"
SCHEMA_0_1_5 = migrations("000[1-9]*") + migrations("001[0-5]*")

_WITH_API: WeakSet[psycopg.Connection] = WeakSet()


@contextmanager
def owned_database(postgres: Postgres) -> Iterator[str]:
    """Yield the DSN of a new database for its owner, who has no other privilege."""
    setup = """
        DO $$ BEGIN IF to_regrole('app_owner') IS NULL THEN CREATE ROLE app_owner LOGIN; END IF; END $$;
        ALTER DATABASE :DBNAME OWNER TO app_owner; ALTER SCHEMA public OWNER TO app_owner"""
    with temporary_database(postgres) as dsn:
        postgres.sql(dsn, setup)
        yield dsn.replace("user=postgres", "user=app_owner")


def dsn_of(database: psycopg.Connection, user: str = "app_owner") -> str:
    """Unlike `info.dsn`, this has no option that an older libpq rejects."""
    return f"host={database.info.host} user={user} dbname={database.info.dbname}"


def warnings_of(database: psycopg.Connection, script: str) -> str:
    messages: list[str] = []
    database.add_notice_handler(lambda notice: messages.append(str(notice.message_primary)))
    database.execute(script)
    return "\n".join(messages)


def begin(database: psycopg.Connection, level: str, compacts: bool = True) -> None:
    """Begin a transaction with an ID that `append_change` chooses for compaction, or does not."""
    while True:
        database.execute(f"BEGIN ISOLATION LEVEL {level}; SET LOCAL lock_timeout = '5s'")
        if value(database, "SELECT hashint8(txid_current()) & 15 = 0") == compacts:
            return
        database.execute("ROLLBACK")


def edit(row: int, table: str = "notes") -> str:
    return f"UPDATE {table} SET body = body || 'x' WHERE id = {row};"


def has_api(database: psycopg.Connection) -> bool:
    """Whether today's guards can use the schema. An earlier one gets the calls of its own release."""
    if database not in _WITH_API and value(database, "SELECT to_regproc('ringfence.begin_write')"):
        _WITH_API.add(database)
    return database in _WITH_API


def version(database: psycopg.Connection, resource: str = "note/1") -> Any:
    [(found,)] = database.execute(calls.VERSION if has_api(database) else released.VERSION, [resource])
    return found


def observe(database: psycopg.Connection, grant: Grant) -> None:
    value(database, calls.OBSERVE if has_api(database) else released.OBSERVE, grant.claims)


def grant_for(*scopes: str) -> Grant:
    return Grant("cluster", 1, dict.fromkeys(scopes, "x"))


def request(seen: int | None, resource: str = "note/1", *other_scopes: str, **fields: Any) -> Json:
    """Return an attempt that expects the version `seen`, or an absent resource."""
    expected = [str(seen)] if seen else []
    return grant_for(resource, *other_scopes).attempt(compare=True, expected_versions=expected) | fields


def new_write(database: psycopg.Connection, attempt: Json) -> calls.Write:
    return (calls.Write if has_api(database) else released.Write)(database, attempt)


def admit(database: psycopg.Connection, attempt: Json) -> calls.Write:
    """Begin a write, or raise its refusal."""
    admitted = new_write(database, attempt)
    admitted.begin()
    return admitted


def admission(database: psycopg.Connection, attempt: Json) -> str:
    """Return the error code of an attempt's admission, or its verdict if there is none. Stores nothing."""
    with transaction(database) as result, database.transaction(force_rollback=True):
        return str(admit(database, attempt).verdict["verdict"])
    return str(result["outcome"])


@contextmanager
def transaction(database: psycopg.Connection) -> Iterator[Json]:
    """Yield a result whose `outcome` becomes `OK`, or the error code of a rejection."""
    result: Json = {"outcome": OK}
    try:
        with database.transaction():
            yield result
    except psycopg.errors.LockNotAvailable:
        result["outcome"] = "busy"
    except psycopg.DatabaseError as error:
        if not (str(error.sqlstate).startswith("RF") and error.diag.message_detail):
            raise
        result |= json.loads(error.diag.message_detail)
        result |= {"outcome": result["error"], "sqlstate": error.sqlstate}


@contextmanager
def attempting(current: calls.Write) -> Iterator[Json]:
    """Like `transaction`, but a rejection is recorded after the rollback."""
    with transaction(current.database) as result:
        yield result
    if result["outcome"] != OK:
        current.record_rejection(result)


@contextmanager
def guarded(database: psycopg.Connection, attempt: Json) -> Iterator[Json]:
    """Run the block as the handler of an attempt that admission permits."""
    with attempting(current := new_write(database, attempt)) as result:
        current.begin()
        yield result
        result |= current.finish()


def run_write(current: calls.Write, handler: str) -> Json:
    with attempting(current) as result:
        current.begin()
        current.database.execute(handler)
        result |= current.finish()
    return result


def write(database: psycopg.Connection, attempt: Json, handler: str = edit(1)) -> Json:
    return run_write(new_write(database, attempt), handler)


def rows(database: psycopg.Connection) -> list[Any]:
    return [database.execute(f"TABLE {table} ORDER BY id").fetchall() for table in ("notes", "comments")]
