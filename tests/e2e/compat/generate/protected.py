"""Writes a database with protected tables, which people and an agent have changed."""

from contextlib import closing
from pathlib import Path
from typing import Any

import psycopg
from psycopg.types.json import Jsonb

from guard.protected_tables import support
from guard.protected_tables.inventory import DELETE, PRICE, Inventory
from guard.protected_tables.support import edit, request, version
from guard.sql.support import value
from harness import Postgres

from ..workload import Json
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
    INSERT INTO drafts VALUES (1);

    CREATE TABLE products (id integer PRIMARY KEY, name text, cents integer, stock integer);
    INSERT INTO products VALUES (1);
    SELECT ringfence.protect('products', 'product/{id}');

    CREATE TABLE prices (id integer PRIMARY KEY, cents integer DEFAULT 0, label text);
    INSERT INTO prices SELECT generate_series(1, 1010);
    SELECT ringfence.protect('prices', 'price/{id}');

    CREATE TABLE coupons (id integer PRIMARY KEY, body text DEFAULT '', deleted_at timestamptz);
    INSERT INTO coupons VALUES (1);
    SELECT ringfence.protect('coupons', 'coupon/{id}', soft_delete => '{deleted_at}');

    CREATE TABLE visits (path text);
    SELECT ringfence.exclude('visits');"""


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

            changes = _change_product(db)
            bulk = _change_all_prices(db)
            too_large = _leave_record_without_response(db)
            db.execute("SELECT ringfence.note_repeated_commits('POST /checkout')")
            inventory = Inventory(db)
            approved = [
                {"handler": handler, "attempt": inventory.approve(inventory.attempt(held), handler)}
                for handler, held in ((PRICE, "device/**"), (DELETE, "port/**"))
            ]
            summary = inventory.summary(PRICE)

        write_bytes(output / "protected.sql.xz", dump(postgres, dsn))
    written: Json = {"attempt": attempt, "escaped": escaped, "versions": versions, "retired": retired}
    written |= {"approved": approved, "summary": summary, "changes": changes}
    write_json(output / "protected.json", written | {"bulk": bulk, "too_large": too_large})


def _change_all_prices(db: psycopg.Connection) -> Any:
    """Leave one change record for a bulk statement, and return the versions of two rows around it."""
    # The statement leaves out the second, which counts as changed all the same.
    resources, records = ("price/1", "price/1010"), "SELECT count(*) FROM ringfence.changes"
    before, count = {resource: version(db, resource) for resource in resources}, value(db, records)
    db.execute(
        "BEGIN; SET LOCAL ringfence.actor = 'dee'; UPDATE prices SET cents = 5 WHERE id < 1010; COMMIT"
    )
    assert value(db, records) == count + 1
    return {resource: {"before": before[resource], "after": version(db, resource)} for resource in resources}


def _leave_record_without_response(db: psycopg.Connection) -> Any:
    attempt = request(None, "coupon/2")
    with db.transaction():
        admitted = support.admit(db, attempt)
        db.execute("INSERT INTO coupons VALUES (2)")
        admitted.finish(status=None, body=None, headers=Jsonb([["Ringfence-Created", '["coupon/2"]']]))
    return attempt


def _change_product(db: psycopg.Connection) -> Any:
    """Leave a sum and two single change records, and return how a rejection describes them."""

    def edit_as(actor: str, assignment: str) -> None:
        db.execute(f"BEGIN; SET LOCAL ringfence.actor = '{actor}'; UPDATE products SET {assignment}; COMMIT")

    seen = version(db, "product/1")
    edit_as("ann", "name = 'größer'")
    edit_as("bob", "cents = 1")
    db.execute("SELECT ringfence.compact('product/1')")
    edit_as("cy", "cents = 2")
    attempt = request(version(db, "product/1"), "product/1")
    assert support.write(db, attempt, "UPDATE products SET stock = 3")["outcome"] == support.OK

    [changes] = support.write(db, request(seen, "product/1"), "UPDATE products SET stock = 4")["changes"]
    assert len(changes["edits"]) == 3 and not changes.get("is_incomplete"), changes
    return changes
