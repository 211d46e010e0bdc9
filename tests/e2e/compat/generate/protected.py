"""Writes a database with protected tables, which people and an agent have changed."""

from contextlib import closing
from pathlib import Path

import psycopg

from guard.protected_tables import support
from guard.protected_tables.inventory import DELETE, PRICE, Inventory
from guard.protected_tables.support import edit, request, version
from guard.sql.support import value
from harness import Postgres

from .build import Build
from .files import write_bytes, write_json
from .guards import dump

OTHER_TABLES = """
    CREATE TABLE files (bucket text, path text, body text DEFAULT '', PRIMARY KEY (bucket, path));
    INSERT INTO files VALUES ('site', 'größer'), ('site', 'blog/a.txt');
    SELECT ringfence.protect('files', 'file/{bucket}/{path}');

    CREATE TABLE events (id integer PRIMARY KEY, body text DEFAULT '') PARTITION BY RANGE (id);
    CREATE TABLE early_events PARTITION OF events FOR VALUES FROM (0) TO (100);
    SELECT ringfence.protect('events', 'event/{id}');
    INSERT INTO events VALUES (1);

    CREATE TABLE tags (name text, body text DEFAULT '', is_deleted boolean DEFAULT false);
    CREATE UNIQUE INDEX ON tags (name) WHERE NOT is_deleted;
    SELECT ringfence.protect('tags', 'tag/{name}');
    INSERT INTO tags VALUES ('sale');

    CREATE TABLE drafts (id integer PRIMARY KEY);
    SELECT ringfence.protect('drafts', 'draft/{id}');
    INSERT INTO drafts VALUES (1);"""


def write(build: Build, _scratch: Path, output: Path) -> None:
    with closing(Postgres()) as postgres:
        dsn, migrations = postgres.create_database(), sorted(build.source.glob("crates/guard/sql/*.sql"))
        postgres.sql(dsn, "".join(file.read_text() for file in migrations))
        postgres.sql(dsn, support.TABLES + support.PROTECT + OTHER_TABLES)

        with psycopg.connect(dsn, autocommit=True) as db:
            attempt = request(version(db), account="first")
            assert support.write(db, attempt)["outcome"] == support.OK
            for statement in (edit(2), edit(3), edit(11, "comments"), edit(1, "events")):
                db.execute(statement)
            escaped = request(version(db, "note/2"), "note/2")
            assert value(db, "SELECT ringfence.record_unknown(%s)", escaped)

            retired = {resource: version(db, resource) for resource in ("note/3", "draft/1")}
            db.execute("DELETE FROM notes WHERE id = 3")
            db.execute("SELECT ringfence.unprotect('drafts')")
            resources = (
                "note/1",
                "note/2",
                "event/1",
                "file/site/gr~c3~b6~c3~9fer",
                "file/site/blog/a.txt",
                "tag/sale",
            )
            versions = {resource: version(db, resource) for resource in resources}
            assert all(versions.values()) and all(retired.values()), (versions, retired)

            inventory = Inventory(db)
            approved = [
                {"handler": handler, "attempt": inventory.approve(inventory.attempt(held), handler)}
                for handler, held in ((PRICE, "device/**"), (DELETE, "port/**"))
            ]
            summary = inventory.summary(PRICE)

        write_bytes(output / "protected.sql.xz", dump(postgres, dsn))
    written = {"attempt": attempt, "escaped": escaped, "versions": versions, "retired": retired}
    write_json(output / "protected.json", written | {"approved": approved, "summary": summary})
