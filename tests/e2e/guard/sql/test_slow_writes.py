"""A write in progress delays the next holder of its scopes, but no revocation and no other resource.

An open transaction stands for the slow write. A statement that waits for it fails with a lock timeout.
"""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import psycopg
import pytest

from harness.selection import in_ci

from .grants import Grant, announce, await_block, by_api, by_enter, by_judge, observe, repeated, revoke
from .support import value


@pytest.fixture
def slow(connect, name):
    """A connection to a database that knows the cluster's incarnation."""
    connection = connect()
    observe(connection, Grant(name, 1, {"setup": "x"}))
    return connection


@pytest.fixture
def other(connect):
    connection = connect()
    connection.execute("SET lock_timeout = '20ms'")
    return connection


def assert_waits(database, grant):
    for write in (by_api, by_judge):
        with pytest.raises(psycopg.errors.LockNotAvailable):
            write(database, grant)


@pytest.mark.matrix_except("by_api-*")
@pytest.mark.parametrize("scopes", [{"a/b": "x"}, {"a/**": "x"}, {"a/**": "o"}])
def test_revocation_takes_effect_during_a_write_and_the_next_holder_waits(slow, other, name, write, scopes):
    grant, successor = repeated(slow, Grant(name, 5, scopes)), Grant(name, 7, {"a/b": "x"})
    with slow.transaction():
        assert write(slow, grant)
        revoke(other, grant, 6)
        assert not write(other, grant)
        announce(other, successor)
        assert_waits(other, successor)
    assert by_judge(other, successor)


def test_revocation_counts_from_its_commit(slow, other, name, write):
    grant = repeated(other, Grant(name, 5, {"a/b": "x"}))
    for commits in (False, True):
        with slow.transaction(force_rollback=not commits):
            revoke(slow, grant, 6)
            assert write(other, grant)
        assert write(other, grant) != commits


def test_first_write_delays_neither_a_large_snapshot_nor_a_sibling(slow, other, name):
    with slow.transaction():
        assert by_judge(slow, Grant(name, 5, {"a/0": "x"}))
        announce(other, Grant(name, 6, {f"a/{number}": "x" for number in range(40)}))
        assert by_judge(other, Grant(name, 7, {"a/1": "x"}))
        assert_waits(other, Grant(name, 8, {"a/**": "x"}))


@pytest.mark.matrix
def test_waiters_for_a_busy_resource_do_not_delay_a_sibling(connect, slow, other, name):
    with ThreadPoolExecutor(16) as pool, slow.transaction():
        assert by_judge(slow, Grant(name, 5, {"a/b": "x"}))
        for waiter in [connect() for _ in range(16)]:
            pid = waiter.info.backend_pid
            pool.submit(observe, waiter, Grant(name, 6, {"a/b": "x"}))
            await_block(slow, pid)
        assert by_judge(other, Grant(name, 7, {"a/c": "x"}))


@pytest.mark.matrix
def test_sixteen_first_writes_run_at_once_below_one_parent(connect, slow, other, name):
    late = Grant(name, 30, {"a/late": "x"})
    with ExitStack() as writes:
        for fence, writer in enumerate([connect() for _ in range(16)], 2):
            writes.enter_context(writer.transaction())
            assert by_judge(writer, Grant(name, fence, {f"a/{fence}": "x"}))
        assert_waits(other, late)
    assert by_judge(other, late)


@pytest.mark.matrix
def test_subtree_waits_for_a_newer_grant_on_a_later_part_of_the_lock(connect, slow, other, name):
    subtree, first = repeated(other, Grant(name, 5, {"a/**": "x"})), connect()
    with slow.transaction():
        with first.transaction(force_rollback=True):
            observe(first, Grant(name, 6, {"a/b": "x"}))
            observe(slow, Grant(name, 7, {"a/c": "x"}))
        assert_waits(other, subtree)
    assert not by_judge(other, subtree)


def test_announced_optimistic_lease_joins_the_current_holders(slow, other, name):
    grant, joining = repeated(slow, Grant(name, 5, {"a/**": "o"})), Grant(name, 7, {"a/**": "o"})
    with slow.transaction():
        assert by_judge(slow, grant, resource="a/b")
        assert_waits(other, joining)
        announce(other, joining)
        repeated(other, joining)
    assert not by_judge(other, Grant(name, 6, {"a/b": "x"}))


@pytest.mark.matrix_except("a/b/c")
@pytest.mark.parametrize("scope", ["a/**", "a/b/**", "a/b/c"])
def test_announced_optimistic_lease_waits_for_an_exclusive_holder(slow, other, name, scope):
    repeated(slow, Grant(name, 5, {"a/b/**": "o"}))
    grant, joining = repeated(slow, Grant(name, 6, {scope: "x"})), Grant(name, 7, {"a/b/**": "o"})
    with slow.transaction():
        assert by_judge(slow, grant)
        announce(other, joining)
        assert_waits(other, joining)


@pytest.mark.matrix_except("a/{}")
@pytest.mark.parametrize("pattern", ["a/{}", "a/{}/**", "{}"])
def test_grant_with_many_scopes_delays_only_their_next_holders(slow, other, name, pattern):
    grant = Grant(name, 5, {pattern.format(number): "x" for number in range(40)})
    for fence in (6, 7):
        with slow.transaction():
            assert by_judge(slow, grant)
            assert by_judge(other, Grant(name, fence, {pattern.format(40): "x"}))
            assert_waits(other, Grant(name, 8, {pattern.format(39): "x"}))


@pytest.fixture
def full_lock_table(connect):
    """Other large grants have reserved their whole share of the lock table."""
    holder = connect()
    with holder.transaction():
        share = int(value(holder, "SHOW max_connections")) * 3 // 4
        entries = share * int(value(holder, "SHOW max_locks_per_transaction"))
        assert value(holder, f"SELECT ringfence.reserve_locks({entries})")
        yield


@pytest.mark.matrix
def test_without_room_a_grant_with_many_scopes_locks_their_top_level_subtree(
    slow, other, name, full_lock_table
):
    sibling = repeated(other, Grant(name, 4, {"a/sibling": "x"}))
    grant = Grant(name, 5, {f"a/{number}": "x" for number in range(40)})
    with slow.transaction():
        assert by_judge(slow, grant)
        assert_waits(other, sibling)
    with slow.transaction():
        assert by_judge(slow, grant)
        assert by_judge(other, sibling) and by_judge(other, Grant(name, 6, {"b/c": "x"}))
        assert_waits(other, Grant(name, 7, {"a/39": "x"}))


def test_without_room_a_grant_with_many_top_level_scopes_locks_the_cluster(
    slow, other, name, full_lock_table
):
    grant = Grant(name, 5, {f"{number}": "x" for number in range(40)})
    with slow.transaction():
        assert by_judge(slow, grant)
        revoke(other, grant, 6)
        assert_waits(other, Grant(name, 7, {"b": "x"}))


def job(database, cluster, fence, scopes, number=None):
    """Return the announced grant of an attempt of a job that holds its scopes optimistically."""
    grant = Grant(cluster, fence, dict.fromkeys(scopes, "o") | {f"ringfence-job/{number or fence}": "x"})
    announce(database, grant)
    return grant


def write_row(database, grant):
    """Write to a resource that no other job writes."""
    scope = list(grant.scopes)[grant.fence % (len(grant.scopes) - 1)]
    return by_enter(database, grant, resource=scope.replace("**", str(grant.fence)))


def assert_jobs_write_at_once(connect, cluster, scopes, count):
    with ExitStack() as writes:
        for fence in range(2, 2 + count):
            writer = connect()
            grant = job(writer, cluster, fence, scopes)
            writes.enter_context(writer.transaction())
            writer.execute("SET LOCAL lock_timeout = '20ms'")
            assert write_row(writer, grant)


JOB_SCOPES = {
    "collection": ["a/**"],
    "many rows": [f"a/{number}" for number in range(255)],
    "many roots": [f"{number}/**" for number in range(33)],
}


@pytest.mark.matrix
@pytest.mark.parametrize(("kind", "count"), [("collection", 17), ("many rows", 8), ("many roots", 8)])
@pytest.mark.parametrize("has_earlier_job", [False, True])
def test_first_writes_of_optimistic_jobs_run_at_once(connect, slow, name, kind, count, has_earlier_job):
    if has_earlier_job:
        assert write_row(slow, job(slow, name, 1, JOB_SCOPES[kind]))
    assert_jobs_write_at_once(connect, name, JOB_SCOPES[kind], count)


@pytest.mark.matrix
def test_without_room_jobs_with_many_scopes_still_write_at_once(connect, slow, name, full_lock_table):
    assert_jobs_write_at_once(connect, name, [f"{number % 4}/{number}" for number in range(40)], 3)


@pytest.mark.matrix
@pytest.mark.parametrize("cause", ["exclusive holder", "new incarnation"])
def test_jobs_that_have_waited_for_the_first_one_write_at_once(connect, other, name, cause):
    if cause == "exclusive holder":
        assert by_judge(other, Grant(name, 1, {"a/b": "x"}))
    first, *later = [(connect(), job(other, name, fence, ["a/**"])) for fence in (2, 3, 4)]
    with ThreadPoolExecutor() as pool, ExitStack() as writes:
        with first[0].transaction():
            assert write_row(*first)
            results = []
            for writer, grant in later:
                writes.enter_context(writer.transaction())
                writer.execute("SET LOCAL lock_timeout = '10s'")
                results.append(pool.submit(write_row, writer, grant))
                await_block(first[0], writer.info.backend_pid)
        assert all(result.result() for result in results)


@pytest.mark.matrix_except("False-collection")
@pytest.mark.parametrize("kind", in_ci(JOB_SCOPES, "collection", "many roots"))
@pytest.mark.parametrize("is_first_write", [False, True])
def test_next_attempt_of_a_job_waits_for_its_write_and_rejects_a_late_one(
    slow, other, name, kind, is_first_write
):
    replaced = job(other, name, 5, JOB_SCOPES[kind], number=1)
    assert is_first_write or write_row(slow, replaced)
    with slow.transaction():
        assert write_row(slow, replaced)
        # The guard has not heard that the first attempt has ended.
        attempt = Grant(name, 7, replaced.scopes)
        announce(other, Grant(name, 7, dict.fromkeys(JOB_SCOPES[kind], "o")))
        assert_waits(other, attempt)
    assert write_row(other, attempt)
    assert not write_row(slow, replaced)


@pytest.mark.matrix_except("a/b")
@pytest.mark.parametrize("scope", ["a/**", "a/b"])
def test_job_and_the_first_write_of_an_exclusive_holder_wait_for_each_other(slow, other, name, scope):
    with slow.transaction(force_rollback=True):
        assert by_judge(slow, Grant(name, 4, {scope: "x"}))
        grant = job(other, name, 5, ["a/**"])
        assert_waits(other, grant)
    with slow.transaction():
        assert write_row(slow, grant)
        assert_waits(other, Grant(name, 6, {scope: "x"}))
    assert not by_judge(other, Grant(name, 4, {scope: "x"}))
    assert by_judge(other, Grant(name, 6, {scope: "x"}))
    assert not write_row(slow, grant)


@pytest.mark.matrix
def test_rejected_older_grant_does_not_make_running_jobs_take_turns(slow, other, name):
    first, second = (job(other, name, fence, ["a/**"]) for fence in (5, 6))
    assert write_row(slow, first) and write_row(other, second)
    assert not by_judge(other, Grant(name, 4, {"a/b": "x"}))
    with slow.transaction():
        assert write_row(slow, first) and write_row(other, second)
