"""The shortcut for a repeated grant accepts only what the full fence check accepts."""

import json
import random
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any

import psycopg
import pytest

from harness.selection import first_in_ci

from .grants import Grant, announce, await_block, by_judge, by_pass, observe, repeated
from .support import judge, migrations, value

MANY = {"a/b": "x"} | {f"a/{number}": "x" for number in range(40)}
SHORTCUT = "IF NOT is_new_incarnation AND"
TABLES = ("marks", "lives", "ends", "fence_holders")


def claim_effect(database: psycopg.Connection, grant: Grant) -> None:
    assert judge(database, grant.attempt(deadline_ms=600_000)) == "permitted"


def newer(scope: str, mode: str, incarnation: str = "first") -> Callable[[psycopg.Connection, Grant], None]:
    return lambda database, grant: observe(database, Grant(grant.cluster, 9, {scope: mode}, incarnation))


def conflicts() -> Iterator[Any]:
    """Yield the scopes of a grant, and an event after which it must not write."""
    overlaps = [("a/b", "a/b"), ("a/b", "a/**"), ("a/b", "a/b/**"), ("a/**", "a/b/c"), ("a/b/**", "a/b")]
    for own, other in overlaps:
        for own_mode, mode in ["xx", "xs", "xo", "ox", "os"]:
            name = f"{own}:{own_mode}-{other}:{mode}"
            # CI runs each pair of modes on one resource, and each overlap of two exclusive scopes.
            marks = [] if own == other or own_mode == mode else [pytest.mark.matrix]
            yield pytest.param({own: own_mode}, newer(other, mode), id=name, marks=marks)
    events = {
        "second-scope": ({"a/b": "x", "c": "x"}, newer("c", "s")),
        "many-scopes": (
            {"a/b": "x"},
            lambda database, grant: observe(database, Grant(grant.cluster, 9, MANY)),
        ),
        "incarnation": ({"a/b": "x"}, newer("c", "x", "second")),
        "effect": ({"a/b": "x"}, claim_effect),
    }
    for name, (scopes, event) in events.items():
        yield pytest.param(scopes, event, id=name)


@pytest.mark.matrix_except("by_enter-*", "*-a/b:x-a/b:x", "*-incarnation")
@pytest.mark.parametrize(("scopes", "event"), list(conflicts()))
def test_write_waits_for_a_conflict_and_is_rejected_after_its_commit(connect, name, write, scopes, event):
    writer, other = connect(), connect()
    grant, pid = repeated(writer, Grant(name, 5, scopes)), writer.info.backend_pid
    with ThreadPoolExecutor() as pool:
        for commits in (False, True):
            with other.transaction(force_rollback=not commits):
                event(other, grant)
                admitted = pool.submit(write, writer, grant)
                await_block(other, pid)
            assert admitted.result() != commits
    assert not write(writer, grant)


@pytest.mark.matrix_except("by_enter-*", "*-a/b:x-a/b:x", "*-incarnation")
@pytest.mark.parametrize(("scopes", "event"), list(conflicts()))
def test_conflict_waits_for_a_running_write(connect, name, write, scopes, event):
    writer, other = connect(), connect()
    grant, pid = repeated(writer, Grant(name, 5, scopes)), other.info.backend_pid
    with ThreadPoolExecutor() as pool, writer.transaction():
        assert write(writer, grant)
        recorded = pool.submit(event, other, grant)
        await_block(writer, pid)
    recorded.result()
    assert not write(writer, grant)


def test_other_lease_with_the_same_fence_is_rejected(connect, name, write):
    database = connect()
    grant = repeated(database, Grant(name, 5, {"a/b": "x"}))
    assert not write(database, replace(grant, holder="b"))
    assert write(database, grant)


def test_grant_whose_first_write_was_rolled_back_is_recorded_again(connect, name):
    database = connect()
    older, grant = repeated(database, Grant(name, 4, {"a/b": "x"})), Grant(name, 5, {"a/b": "x"})
    with database.transaction():
        with database.transaction(force_rollback=True):
            repeated(database, grant)
        assert not by_pass(database, grant)
        assert by_judge(database, grant)
    assert not by_judge(database, older)


@pytest.mark.matrix_except("by_enter-*")
@pytest.mark.parametrize("analyzed", first_in_ci(False, True))
def test_plans_for_an_empty_table_do_not_scan_the_records(postgres, dsn, name, write, analyzed):
    postgres.sql(dsn, migrations() + "VACUUM ANALYZE" * analyzed)
    reads = """SELECT sum(pg_stat_get_xact_tuples_returned(oid)) FROM pg_class
        WHERE relnamespace = 'ringfence'::regnamespace AND relname LIKE 'operations%%'"""
    with psycopg.connect(dsn, autocommit=True) as database, database.transaction():
        observe(database, Grant(name, 1, {"a/0": "x"}))
        database.execute("SELECT ringfence.decide_cluster('adopter', 'default', %s, 'adopt')", [name])
        adopter = repeated(database, Grant("adopter", 1, {"a/0": "x"}))
        grants = [repeated(database, Grant(name, 1 + n, {f"a/{n}": "x"})) for n in range(100)]
        for grant in (grants[0], adopter):
            before = value(database, reads)
            assert write(database, grant)
            assert value(database, reads) - before < 20


def random_grant(rng: random.Random, cluster: str, fence: int) -> Grant:
    roots = rng.sample(["a", "a0", "b"], rng.choice([1, 1, 1, 2]))
    paths = ["", "/**", "/p", "/p/**", "/q", "/p/r"]
    scopes = {root + rng.choice(paths): rng.choice("xxxxso") for root in roots}
    return Grant(cluster, fence, scopes, "second" if rng.random() < 0.03 else "first", rng.choice("aaab"))


def see(database: psycopg.Connection, grant: Grant) -> tuple[Any, ...]:
    """Return the result of the fence check, the locks that it holds and the state that it leaves."""
    locks = """SELECT array_agg((classid, objid, mode)::text ORDER BY classid, objid, mode) FROM pg_locks
        WHERE locktype = 'advisory' AND pid = pg_backend_pid()"""
    with database.transaction():
        result = value(database, f"SELECT ringfence.see(%s, {grant.fence % 5 == 0})", grant.claims)
        return result, value(database, locks), state(database, grant.cluster)


def state(database: psycopg.Connection, cluster: str) -> Any:
    rows = (f"SELECT t::text FROM ringfence.{name} AS t WHERE cluster = '{cluster}'" for name in TABLES)
    return value(database, f"SELECT ARRAY({' UNION ALL '.join(rows)} ORDER BY 1)")


def remove_shortcut(database: psycopg.Connection) -> None:
    definition = value(database, "SELECT pg_get_functiondef('ringfence.see'::regproc)")
    assert definition.count(SHORTCUT) == 2
    database.execute(definition.replace(SHORTCUT, "IF false AND"))


@pytest.mark.parametrize("histories", [2, pytest.param(60, marks=pytest.mark.long)])
def test_random_histories_match_the_schema_without_the_shortcut(
    postgres, database, connect, cleanup, histories
):
    """Migration 8 has other locks and rows, but must give the same verdicts."""
    current, reference = connect(), database
    remove_shortcut(reference)
    released = cleanup.enter_context(psycopg.connect(postgres.create_database(), autocommit=True))
    released.execute(migrations("000[1-8]*"))
    outcomes: Counter[bool] = Counter()
    for seed in range(histories):
        rng, cluster, grants = random.Random(seed), f"{histories}-{seed}", []
        scopes: dict[str, dict[str, str]] = {}
        for step in range(40):
            fence = max(1, step + rng.randint(-6, 2))
            if not grants or rng.random() < 0.3:
                grants.append(random_grant(rng, cluster, fence))
            grant = rng.choice(grants[-4:])
            if rng.random() < 0.15:
                other = random_grant(rng, cluster, grant.fence)
                grant = rng.choice([other, replace(grant, holder="b"), replace(grant, incarnation="second")])
            # `pass` relies on the cluster to announce a lease with the scopes that its first grant has.
            if scopes.setdefault(grant.claims["lease"], grant.scopes) == grant.scopes and rng.random() < 0.3:
                end = {"ended": "revoked", "end_fence": grant.fence + 1} if rng.random() < 0.2 else {}
                for each in (current, reference, released):
                    announce(each, grant, **end)
            context = f"seed {seed}, step {step}: {json.dumps(grant.claims)}"
            before, passed, expected = (
                state(current, cluster),
                by_pass(current, grant),
                by_pass(released, grant),
            )
            seen = see(reference, grant)
            assert see(current, grant) == seen, context
            assert see(released, grant)[0] == seen[0], context
            # The fast path admits only a current grant with nothing to record, and is no stricter.
            is_repeated = seen[0] is None and seen[2] == before
            assert (expected and is_repeated) <= passed <= is_repeated, context
            outcomes[passed] += 1
    assert min(outcomes[True], outcomes[False]) >= 2 * histories


def test_settings_of_an_admission_last_until_the_commit(migrated, name):
    """A function with a `SET` clause restores some settings when it returns."""
    names = ("synchronous_commit", "lock_timeout", "ringfence.admitted", "enable_seqscan")
    with psycopg.connect(migrated, options="-c synchronous_commit=off") as database:
        grant = repeated(database, Grant(name, 5, {"a/b": "x"}))
        claim_effect(database, grant)
        assert [value(database, f"SHOW {each}") for each in names] == ["on", "3s", "a/b", "on"]
