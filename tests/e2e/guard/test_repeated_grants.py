"""The shortcut for a repeated grant accepts only what the full fence check accepts."""

import json
import random
import uuid
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, replace
from typing import Any

import psycopg
import pytest
from psycopg.types.json import Jsonb

from harness import Postgres, wait_until

from .support import Json, judge, migrations, value

Connect = Callable[[], psycopg.Connection]
TABLES = ("marks", "lives", "ends", "fence_holders")


@dataclass(frozen=True)
class Grant:
    """`scopes` maps each scope to its mode. Each test has its own cluster."""

    cluster: str
    fence: int
    scopes: dict[str, str]
    incarnation: str = "first"
    holder: str = "a"

    @property
    def claims(self) -> Json:
        return {
            "iss": self.cluster,
            "inc": self.incarnation,
            "tenant": "default",
            "sub": "run",
            "principal": "planner",
            "lease": f"lse_{self.fence}{self.holder}",
            "fence": self.fence,
            "scopes": [{"s": scope, "m": mode} for scope, mode in self.scopes.items()],
            "exp": 2**40,
        }

    def attempt(self, **fields: Any) -> Json:
        resource = next(iter(self.scopes)).removesuffix("/**")
        command = {"key": str(uuid.uuid4()), "fingerprint": "f", "resource": resource, "action": "put"}
        return {"grant": self.claims, **command, **fields}

    def pass_arguments(self) -> list[object]:
        """Compute the arguments of `ringfence.pass`, as the Rust guard does."""
        locks: set[str] = set()
        modes: dict[str, set[str]] = {}
        for scope, mode in self.scopes.items():
            segments = scope.removesuffix("/**").split("/")
            prefixes = ["/".join(segments[: end + 1]) for end in range(len(segments))]
            locks.update(prefixes, [scope.removesuffix("**")])
            for name in [prefixes[-1], *(f"{prefix}/**" for prefix in prefixes)]:
                modes.setdefault(name, set()).add(mode)
        only = [[name for name in modes if modes[name] == {mode}] for mode in "so"]
        subtrees = {scope[:-3]: mode for scope, mode in self.scopes.items() if scope.endswith("/**")}
        ranges = [[f"{resource}{end}" for resource in subtrees] for end in "/0"]
        attempt = self.attempt()
        names = [self.claims[name] for name in ("iss", "tenant", "inc", "lease", "fence", "principal")]
        arrays = [sorted(locks), list(self.scopes), list(modes), *only, *ranges, list(subtrees.values())]
        return [*names, attempt["key"], attempt["resource"], *arrays]


def by_judge(database: psycopg.Connection, grant: Grant) -> bool:
    """Write as an SDK does, and return whether the write was admitted."""
    attempt = grant.attempt()
    with database.transaction():
        is_permitted = judge(database, attempt) == "permitted"
        return is_permitted and bool(value(database, "SELECT ringfence.finish(%s, 200)", attempt))


def by_pass(database: psycopg.Connection, grant: Grant) -> bool:
    try:
        with database.transaction():
            database.execute(f"SELECT ringfence.pass({', '.join(['%s'] * 16)})", grant.pass_arguments())
    except psycopg.DatabaseError as error:
        assert error.sqlstate == "RF001"
        return False
    return True


def observe(database: psycopg.Connection, grant: Grant) -> None:
    value(database, "SELECT ringfence.observe(%s)", grant.claims)


def revoke(database: psycopg.Connection, grant: Grant, end_fence: int) -> None:
    event = grant.claims | {"ended": "revoked", "end_fence": end_fence}
    database.execute("SELECT ringfence.learn(%s, 'default', %s, 0)", [grant.cluster, Jsonb([event])])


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
            yield pytest.param({own: own_mode}, newer(other, mode), id=name)
    events = {
        "second-scope": ({"a/b": "x", "c": "x"}, newer("c", "s")),
        "incarnation": ({"a/b": "x"}, newer("c", "x", "second")),
        "revocation": ({"a/b": "x"}, lambda database, grant: revoke(database, grant, 9)),
        "effect": ({"a/b": "x"}, claim_effect),
    }
    for name, (scopes, event) in events.items():
        yield pytest.param(scopes, event, id=name)


@pytest.fixture(scope="module")
def migrated(postgres: Postgres) -> str:
    dsn = postgres.create_database()
    postgres.sql(dsn, migrations())
    return dsn


@pytest.fixture
def connect(migrated: str, cleanup: ExitStack) -> Connect:
    options = "-c lock_timeout=60s -c idle_in_transaction_session_timeout=60s"
    return lambda: cleanup.enter_context(psycopg.connect(migrated, autocommit=True, options=options))


@pytest.fixture(params=[by_judge, by_pass])
def write(request: pytest.FixtureRequest) -> Any:
    return request.param


def repeated(database: psycopg.Connection, grant: Grant) -> Grant:
    assert by_judge(database, grant) and by_judge(database, grant) and by_pass(database, grant)
    return grant


def await_block(holder: psycopg.Connection, waiter_pid: int) -> None:
    query = f"SELECT pg_backend_pid() = ANY (pg_blocking_pids({waiter_pid}))"
    wait_until("the other transaction waits", lambda: value(holder, query), 10)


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


@pytest.mark.parametrize("analyzed", [False, True])
def test_plans_for_an_empty_table_do_not_scan_the_records(postgres, dsn, name, write, analyzed):
    postgres.sql(dsn, migrations() + "VACUUM ANALYZE" * analyzed)
    reads = """SELECT sum(pg_stat_get_xact_tuples_returned(oid)) FROM pg_class
        WHERE relnamespace = 'ringfence'::regnamespace AND relname LIKE 'operations%%'"""
    with psycopg.connect(dsn, autocommit=True) as database, database.transaction():
        grants = [repeated(database, Grant(name, 1 + n, {f"a/{n}": "x"})) for n in range(100)]
        before = value(database, reads)
        assert write(database, grants[0])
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


@pytest.mark.parametrize("histories", [2, pytest.param(60, marks=pytest.mark.long)])
def test_random_histories_match_the_schema_without_the_shortcut(postgres, dsn, connect, cleanup, histories):
    postgres.sql(dsn, migrations("000[1-8]*"))
    current, reference = connect(), cleanup.enter_context(psycopg.connect(dsn, autocommit=True))
    outcomes: Counter[bool] = Counter()
    for seed in range(histories):
        rng, cluster, grants = random.Random(seed), f"{histories}-{seed}", []
        for step in range(40):
            fence = max(1, step + rng.randint(-6, 2))
            if not grants or rng.random() < 0.3:
                grants.append(random_grant(rng, cluster, fence))
            grant = rng.choice(grants[-4:])
            if rng.random() < 0.15:
                other = random_grant(rng, cluster, grant.fence)
                grant = rng.choice([other, replace(grant, holder="b"), replace(grant, incarnation="second")])
            if rng.random() < 0.05:
                for database in (current, reference):
                    revoke(database, grant, grant.fence + 1)
            context = f"seed {seed}, step {step}: {json.dumps(grant.claims)}"
            before, passed, expected = (
                state(current, cluster),
                by_pass(current, grant),
                by_pass(reference, grant),
            )
            seen = see(reference, grant)
            assert see(current, grant) == seen, context
            # The fast path admits only a current grant with nothing to record, and is no stricter.
            assert expected <= passed <= (seen[0] is None and seen[2] == before), context
            outcomes[passed] += 1
    assert min(outcomes[True], outcomes[False]) >= 2 * histories


def test_settings_of_an_admission_last_until_the_commit(migrated, name):
    """A function with a `SET` clause restores some settings when it returns."""
    names = ("synchronous_commit", "lock_timeout", "ringfence.admitted", "enable_seqscan")
    with psycopg.connect(migrated, options="-c synchronous_commit=off") as database:
        grant = repeated(database, Grant(name, 5, {"a/b": "x"}))
        claim_effect(database, grant)
        assert [value(database, f"SHOW {each}") for each in names] == ["on", "3s", "a/b", "on"]
