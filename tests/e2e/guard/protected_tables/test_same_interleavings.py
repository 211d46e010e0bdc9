"""Agents and people who take random turns get the same verdicts and rows with and without the shortcuts.

Once a migration follows the previous release, they must also get them on that release's schema.
"""

from contextlib import ExitStack

import psycopg
import pytest

from .conftest import RESET
from .shop import STALE
from .side_by_side.schemas import previous_schema, todays_schema, without_shortcuts
from .side_by_side.shortcuts import watch
from .support import OK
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
CHECK = "; SELECT ringfence.checkpoint()"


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
        result = yield from super().send(database, attempt, script, caller)
        self.trace.append((result["outcome"], result.get("resources"), script, cells(self.observer)))
        return result


def trace_of(dsn, seed):
    """Return the trace of a history, and the shortcuts that it has taken."""
    taken = set[str]()
    with ExitStack() as sessions:

        def connect():
            database = sessions.enter_context(psycopg.connect(dsn, autocommit=True))
            watch(database, taken)
            return database

        connect().execute(RESET)
        history = TracedHistory(seed, connect)
        history.run()
        return history.trace, taken


@pytest.fixture(scope="module")
def databases(postgres):
    """The first has today's schema, and the others have those with which it is compared."""
    schemas = filter(None, [todays_schema(), without_shortcuts(), previous_schema()])
    with ExitStack() as stack:
        yield [stack.enter_context(schema.database(postgres)) for schema in schemas]


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2, 20))
def test_verdicts_and_rows_are_equal(databases, seed):
    trace, taken = trace_of(databases[0], seed)
    for reference in databases[1:]:
        assert trace_of(reference, seed) == (trace, set())
    assert {outcome for outcome, *_ in trace} >= {OK, STALE} and "plain subject" in taken
