"""A write under a lease on a subtree does not read the older marks in it, or the newer ones beside it."""

import pytest
from psycopg.types.json import Jsonb

from guard.sql.grants import Grant, by_api
from guard.sql.support import value

ROWS_READ = """SELECT sum(pg_stat_get_xact_tuples_returned(oid)) FROM pg_class
    WHERE relnamespace = 'ringfence'::regnamespace AND starts_with(relname, 'marks')"""
MARKS = """INSERT INTO ringfence.marks (cluster, tenant, scope, exclusive)
    SELECT 'cluster', 'default', %s || number, %s FROM generate_series(1, %s) AS number
    ON CONFLICT DO NOTHING"""


def announce(database, grant):
    database.execute(
        "SELECT ringfence.store_events(%s, 'default', %s)", [grant.cluster, Jsonb([grant.claims])]
    )


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("scope", "mode", "prefix", "fence"),
    [
        ("shop/**", "x", "shop/", 1),
        ("shop/**", "o", "shop/", 1),
        ("shop/a/**", "x", "shop/b/", 9),
    ],
)
def test_rows_read_do_not_grow_with_the_marks(agent, scope, mode, prefix, fence):
    grant, rows = Grant("cluster", 5, {scope: mode}), []
    announce(agent, grant)
    for size in (300, 3_000):
        agent.execute(MARKS, [prefix, fence, size])
        assert by_api(agent, grant)
        with agent.transaction():
            before = value(agent, ROWS_READ)
            assert by_api(agent, grant)
            rows.append(value(agent, ROWS_READ) - before)
    assert rows[1] < rows[0] + 10


@pytest.mark.matrix_except("True")
@pytest.mark.parametrize("has_written", [False, True])
def test_one_newer_mark_is_found_among_many(agent, has_written):
    grant = Grant("cluster", 5, {"shop/a/**": "x"})
    agent.execute(MARKS, ["shop/a/", 1, 300])
    agent.execute(MARKS, ["shop/b/", 6, 300])
    announce(agent, Grant("other", 7, {"shop/a/z": "x"}))
    if has_written:
        assert by_api(agent, grant)

    announce(agent, Grant("cluster", 7, {"shop/a/z": "s"}))
    assert not by_api(agent, grant)
