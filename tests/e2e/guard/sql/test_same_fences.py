"""Random grants of all modes get the same verdicts, leave the same marks and block each other as in 0.2.0."""

import random
from collections import Counter
from contextlib import ExitStack
from dataclasses import replace

import psycopg
import pytest

from guard.python_sdk.support import temporary_database

from .grants import COMPLETE, Grant, announce, begin_write, enter
from .support import migrations_of_0_2_0, value

COLUMNS = {
    "marks": "scope, exclusive, shared, optimistic, is_announced",
    "lives": "incarnation, witness",
    "ends": "lease, fence",
    "fence_holders": "fence, lease",
}
STORED = " UNION ALL ".join(
    f"SELECT ('{table}', {columns})::text FROM ringfence.{table} WHERE cluster = %s->>'iss'"
    for table, columns in COLUMNS.items()
)
# A write that began before the migration must still exclude one that begins after it, so the IDs count too.
LOCKS = """SELECT array_agg((classid, objid, mode)::text ORDER BY classid, objid, mode) FROM pg_locks
    WHERE locktype = 'advisory' AND pid = pg_backend_pid()"""


def by_see(database, attempt):
    """A verdict does not show that a shared lease is stale, because it could not write anyway."""
    newer = value(database, f"SELECT ringfence.see(%s, {attempt['alone']})", attempt["grant"])
    return {"verdict": "current" if newer is None else "superseded", "newer": newer}


def by_released_calls(database, attempt):
    verdict = enter(database, attempt)
    if verdict["verdict"] == "permitted":
        value(database, COMPLETE, attempt)
    return verdict


def by_typed_calls(database, attempt):
    verdict, handle = begin_write(database, attempt, own_version=1)
    if verdict["verdict"] == "permitted":
        database.execute("SELECT ringfence.finish_write(%s, 200, '[]', '')", [handle])
    return verdict


def random_grant(rng: random.Random, cluster: str, fence: int) -> Grant:
    roots = rng.sample(["a", "a0", "b"], rng.choice([1, 1, 1, 2]))
    paths = ["", "/**", "/p", "/p/**", "/q", "/p/r"]
    scopes = {root + rng.choice(paths): rng.choice("xxxxso") for root in roots}
    if rng.random() < 0.05:
        scopes |= {f"c/{number}": "x" for number in range(33)}
    return Grant(cluster, fence, scopes, "second" if rng.random() < 0.03 else "first", rng.choice("aaab"))


def present(connections, call, attempt, rival):
    """Return the verdict, its locks, what a rival gets while they are held, and the stored rows."""
    database, other = connections
    with database.transaction():
        verdict = call(database, attempt)
        locks = value(database, LOCKS)
        try:
            with other.transaction(force_rollback=True):
                beside = call(other, rival)["verdict"]
        except psycopg.errors.LockNotAvailable:
            beside = "blocked"

    stored = value(database, f"SELECT ARRAY({STORED} ORDER BY 1)", *[attempt["grant"]] * len(COLUMNS))
    outcome = {name: verdict.get(name) for name in ("verdict", "error", "newer", "scope", "mode")}
    return outcome | {"locks": locks, "beside": beside, "stored": stored}


def history(seed: int, cluster: str):
    """Yield a grant, the event that the cluster announces about it first, and a rival."""
    rng, grants = random.Random(seed), []
    for step in range(40):
        if not grants or rng.random() < 0.3:
            grants.append(random_grant(rng, cluster, max(1, step + rng.randint(-6, 2))))
        grant = rng.choice(grants[-4:])
        if rng.random() < 0.15:
            other = random_grant(rng, cluster, grant.fence)
            grant = rng.choice([other, replace(grant, holder="b"), replace(grant, incarnation="second")])

        end = {"ended": "revoked", "end_fence": grant.fence + 1}
        [event] = rng.choices([None, {}, end], [70, 24, 6])
        yield grant, event, rng.choice([rng.choice(grants[-4:]), random_grant(rng, cluster, step + 1)])


@pytest.fixture
def released(postgres, cleanup: ExitStack):
    dsn = cleanup.enter_context(temporary_database(postgres))
    postgres.sql(dsn, migrations_of_0_2_0())
    return [cleanup.enter_context(psycopg.connect(dsn, autocommit=True)) for _ in range(2)]


@pytest.mark.parametrize("histories", [3, pytest.param(60, marks=pytest.mark.long)])
def test_random_grants_are_checked_as_in_the_previous_release(released, database, dsn, cleanup, histories):
    current = [database, cleanup.enter_context(psycopg.connect(dsn, autocommit=True))]
    for writer, other in (released, current):
        writer.execute("SET idle_in_transaction_session_timeout = '15min'")
        other.execute("SET lock_timeout = 5")

    counts, rng = Counter(), random.Random(0)
    for seed in range(histories):
        for step, (grant, event, rival) in enumerate(history(seed, f"cluster-{seed}")):
            if event is not None:
                announce(released[0], grant, **event)
                announce(current[0], grant, **event)

            attempts = [each.attempt(alone=each.fence % 5 == 0) for each in (grant, rival)]
            call = rng.choice([by_see, by_released_calls, by_typed_calls, by_typed_calls])
            expected = present(released, by_see if call is by_see else by_released_calls, *attempts)
            assert present(current, call, *attempts) == expected, f"seed {seed}, step {step}: {grant}"
            counts.update([expected["error"] or expected["verdict"], f"{expected['beside']} beside"])

    wanted = ["permitted", "stale_fence", "current", "superseded", "blocked beside", "permitted beside"]
    assert min(counts[each] for each in wanted) >= histories, counts
