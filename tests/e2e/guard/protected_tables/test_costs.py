"""A person's cost, in pages, does not grow with what the statement does not touch. `pytest -s` prints it."""

import pytest

from guard.sql.support import value

from .support import begin, version, warnings_of

PAGES = """SELECT sum(pg_stat_get_xact_blocks_fetched(oid)) FROM pg_class
    WHERE relnamespace::regnamespace::text IN ('public', 'ringfence', 'pg_toast') AND oid >= 16384"""
COMMENT = "INSERT INTO comments VALUES (nextval('ids'), 1)"


def pages_of(database, statement):
    with database.transaction():
        before = value(database, PAGES)
        database.execute(statement)
        return int(value(database, PAGES) - before)


@pytest.mark.matrix
@pytest.mark.parametrize("size", [500, pytest.param(2_000, marks=pytest.mark.long)])
def test_compaction_under_an_old_snapshot(person, connect, size):
    person.execute("CREATE SEQUENCE ids START 100; TRUNCATE ringfence.changes")
    seen, pages = version(person), []
    connect().execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    for added in (size, 9 * size):
        person.execute(f"DO $$ BEGIN FOR i IN 1..{added} LOOP {COMMENT}; COMMIT; END LOOP; END $$")
        # The first round leaves the same number of records for the second to compact.
        for _ in range(2):
            begin(person, "READ COMMITTED", compacts=False)
            person.execute(f"{COMMENT};" * 9 + "COMMIT")
            begin(person, "READ COMMITTED")
            cost = pages_of(person, COMMENT)
            person.execute("COMMIT")
        pages.append(cost)

    print(f"compaction after {size} and {10 * size} changes: {pages} pages")
    assert pages[1] < 1.5 * pages[0]
    assert version(person) == seen + 10 * size + 40
    assert value(person, "SELECT count(*) FROM ringfence.changes") == 2


@pytest.mark.matrix
def test_version_of_a_key_with_a_partial_index(person):
    protect, pages = "SELECT ringfence.protect('posts', 'post/{slug}')", []
    person.execute("""CREATE TABLE posts (slug text, deleted date); INSERT INTO posts VALUES ('old', now());
        CREATE UNIQUE INDEX ON posts (slug) WHERE deleted IS NULL""")
    warnings = warnings_of(person, protect)
    for first, last in [(1, 1_000), (1_001, 10_000)]:
        person.execute(f"INSERT INTO posts SELECT generate_series({first}, {last})")
        assert version(person, "post/7")
        pages.append(pages_of(person, "SELECT ringfence.version('post/7')"))

    print(f"a version among 1000 and 10000 rows: {pages} pages")
    assert pages[1] < 1.5 * pages[0]
    assert version(person, "post/old") and not version(person, "post/none")
    person.execute("ALTER TABLE posts DROP deleted")
    assert version(person, "post/7")
    assert warnings_of(person, f"{warnings.split('; run ')[1]}; {protect}") == ""
