"""Agents and people who take random turns get the same verdicts and rows as on the schema of 0.2.0."""

from contextlib import ExitStack, contextmanager

import psycopg
import pytest

from guard.sql.support import migrations, migrations_of_0_2_0

from .conftest import RESET
from .shop import STALE
from .support import OK, owned_database
from .test_position_histories import History, cells, without_waits

# Compaction depends on transaction IDs, and a vacuum on the time, so neither would repeat in the second run.
REPEATABLE = """DO $$ DECLARE statement text; BEGIN
    FOR statement IN
        SELECT format('CREATE OR REPLACE FUNCTION %s(%s) RETURNS void LANGUAGE plpgsql AS %L',
            oid::regproc, pg_get_function_arguments(oid), 'BEGIN END')
        FROM pg_proc WHERE proname IN ('compact', 'merge_records')
        UNION ALL SELECT format('ALTER TABLE %s SET (autovacuum_enabled = off)', oid::regclass) FROM pg_class
        WHERE relkind = 'r' AND relnamespace::regnamespace::text IN ('ringfence', 'public')
    LOOP
        EXECUTE statement;
    END LOOP;
END $$"""
# These outdate a read without a change record of its resource.
UPHEAVALS = [
    "SELECT ringfence.skip_versions()",
    "TRUNCATE stock",
    "ALTER TABLE stock DISABLE TRIGGER USER, ENABLE TRIGGER USER; SELECT ringfence.notice_layouts()",
]
CHECK = "; SELECT ringfence.check_so_far()"


class TracedHistory(History):
    """Every second write has an early check. A rejection at another stage changes the order of the actors."""

    def __init__(self, seed, connect):
        super().__init__(seed, connect)
        self.trace = []
        self.observer.execute(REPEATABLE)

    def person(self, transactions):
        return super().person(transactions // 3)

    def agent(self, conversations):
        return super().agent(conversations // 2)

    def failovers(self, times):
        database = self.session()
        for _ in range(times // 2):
            yield from range(15)
            with without_waits(database):
                database.execute(self.random.choice(UPHEAVALS))

    def send(self, database, attempt, script, caller):
        script += self.random.choice(["", CHECK])
        result = yield from super().send(database, attempt | {"check_tables": True}, script, caller)
        self.trace.append((result["outcome"], result.get("resources"), script, cells(self.observer)))
        return result


def trace_of(dsn, seed):
    with ExitStack() as sessions:

        def connect():
            return sessions.enter_context(psycopg.connect(dsn, autocommit=True))

        connect().execute(RESET)
        history = TracedHistory(seed, connect)
        history.run()
        return history.trace


@contextmanager
def database_with(postgres, schema):
    with owned_database(postgres) as dsn:
        postgres.sql(dsn, schema)
        yield dsn


@pytest.fixture(scope="module")
def released(postgres):
    with database_with(postgres, migrations_of_0_2_0()) as dsn:
        yield dsn


@pytest.fixture(scope="module")
def current(postgres):
    with database_with(postgres, migrations()) as dsn:
        yield dsn


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2, 20))
def test_verdicts_and_rows_are_equal(released, current, seed):
    expected = trace_of(released, seed)
    assert trace_of(current, seed) == expected
    assert {outcome for outcome, *_ in expected} >= {OK, STALE}
