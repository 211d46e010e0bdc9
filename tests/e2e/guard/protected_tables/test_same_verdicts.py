"""A history has the same verdicts and rows on today's schema as on that of release 0.2.0."""

import itertools
from contextlib import ExitStack, contextmanager

import psycopg
import pytest

from guard.sql.support import migrations, value

from .conftest import RESET
from .shop import SHOP, STALE, checked, direct_read, position
from .support import CONCLUDE, OK, admit, owned_database, transaction
from .test_position_histories import WRITES, History, cells, without_waits

SCHEMA_0_2_0 = migrations("00[01]*") + migrations("002[0-5]*")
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
SHELVE = "UPDATE stock SET shelf = shelf + 1 WHERE id = 1"
# The triggers record the change of another run in this way.
OTHER_RUN = (
    "INSERT INTO ringfence.changes VALUES ('product/1', 1, txid_current(), DEFAULT, gen_random_uuid())"
)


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


def seeded(seed):
    def run(connect):
        history = TracedHistory(seed, connect)
        history.run()
        return history.trace

    return run


def interleaved(connect):
    """Make each kind of change before each stage of a write to `product/1`. A seed may miss one of these."""
    agent, other, trace = connect(), connect(), []
    agent.execute(SHOP + REPEATABLE)
    cases = [(change, [1]) for change in ["SELECT", SHELVE, OTHER_RUN, *UPHEAVALS]]
    # Both rows change after the agent's list, and it reads only the first again.
    cases += [("SELECT", [2]), ("SELECT", [1, 2])]

    for (change, rows), moment in itertools.product(cases, ["admission", "handler", "end"]):
        listed = position(agent)
        other.execute("UPDATE products SET price = price + 1")
        attempt = checked(listed, direct_read(agent, "product/1"), f"writer={1:032x}", resource="product/1")
        handler = ";".join(WRITES["price"].format(id=row, new="price + 1") for row in rows) + CHECK

        with transaction(agent) as result:
            for stage in ["admission", "handler", "end"]:
                if stage == moment:
                    with without_waits(other):
                        other.execute(change)
                if stage == "admission":
                    verdict = admit(agent, attempt)
                elif stage == "handler":
                    agent.execute(handler)
                else:
                    value(agent, CONCLUDE, attempt, verdict)
        trace.append((result["outcome"], result.get("resources"), change, moment, stage, cells(other)))
    return trace


def trace_of(dsn, history):
    with ExitStack() as sessions:

        def connect():
            return sessions.enter_context(psycopg.connect(dsn, autocommit=True))

        connect().execute(RESET)
        return history(connect)


@contextmanager
def database_with(postgres, schema):
    with owned_database(postgres) as dsn:
        postgres.sql(dsn, schema)
        yield dsn


@pytest.fixture(scope="module")
def released(postgres):
    with database_with(postgres, SCHEMA_0_2_0) as dsn:
        yield dsn


@pytest.fixture(scope="module")
def current(postgres):
    with database_with(postgres, migrations()) as dsn:
        yield dsn


@pytest.mark.parametrize(
    "history",
    [
        interleaved,
        *(pytest.param(seeded(n), id=f"seed-{n}", marks=[pytest.mark.long] * (n != 6)) for n in range(2, 20)),
    ],
)
def test_verdicts_and_rows_are_equal(released, current, history):
    expected = trace_of(released, history)
    assert trace_of(current, history) == expected
    assert {outcome for outcome, *_ in expected} >= {OK, STALE}


@pytest.mark.long
@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("writer = of_writer", "writer IS NOT NULL"),
        ("ARRAY[subject, item.family]", "ARRAY[subject]"),
        ("restored_unix_ms IS NOT DISTINCT FROM known_restore", "true"),
        ("item.resource = subject", "true"),
        ("cardinality(written) = 1", "true"),
    ],
)
def test_an_injected_bug_makes_them_differ(released, current, old, new):
    with psycopg.connect(current, autocommit=True) as owner:
        source = value(owner, "SELECT pg_get_functiondef('ringfence.may_have_missed'::regproc)")
        assert source.count(old) == 1

        owner.execute(source.replace(old, new))
        try:
            assert trace_of(current, interleaved) != trace_of(released, interleaved)
        finally:
            owner.execute(source)
