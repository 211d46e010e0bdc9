"""A grant that the database has seen before is checked as strictly as a new one."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any

import psycopg
import pytest

from .grants import Grant, await_block, by_judge, observe, repeated
from .support import judge, migrations, value

MANY = {"a/b": "x"} | {f"a/{number}": "x" for number in range(40)}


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


@pytest.mark.matrix_except("by_api-*", "*-a/b:x-a/b:x")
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


@pytest.mark.matrix_except("*-a/b:x-a/b:x", "by_api-a/b:o-a/b:x", "by_api-a/[*][*]:x-*")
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


def test_grant_whose_first_write_was_rolled_back_is_recorded_again(connect, name, write):
    database = connect()
    older, grant = repeated(database, Grant(name, 4, {"a/b": "x"})), Grant(name, 5, {"a/b": "x"})
    with database.transaction():
        with database.transaction(force_rollback=True):
            repeated(database, grant)
        assert write(database, grant)
    assert not by_judge(database, older)


@pytest.mark.matrix
@pytest.mark.parametrize("analyzed", [False, True])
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


def test_settings_of_an_admission_last_until_the_commit(migrated, name):
    """A function with a `SET` clause restores some settings when it returns."""
    names = ("synchronous_commit", "lock_timeout", "ringfence.admitted", "enable_seqscan")
    with psycopg.connect(migrated, options="-c synchronous_commit=off") as database:
        grant = repeated(database, Grant(name, 5, {"a/b": "x"}))
        claim_effect(database, grant)
        assert [value(database, f"SHOW {each}") for each in names] == ["on", "3s", "a/b", "on"]
