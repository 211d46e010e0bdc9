"""Compare a guarded write on the current SQL functions with one on migration 9, and time revocations."""

import argparse
import statistics
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path

import psycopg

from guard.python_sdk.support import revoke
from guard.sql.examples import Example
from guard.sql.grants import Grant, announce, observe
from guard.sql.support import CREATE, Releases, error_of, judge, migrations, value
from harness import Binaries, Cluster, Postgres, wait_until

from .sdk_guard import TABLES, Cost, cpu_ms, mean, report

TURNS_PER_ROUND = 12
WRITES_PER_TURN = 16
REVOCATIONS = 20
SLOW_TRIGGER = """
    CREATE FUNCTION sleep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(25); RETURN NEW; END';
    CREATE TRIGGER slow BEFORE UPDATE ON releases FOR EACH ROW EXECUTE FUNCTION sleep()"""
SLEEPING = "FROM pg_stat_activity WHERE wait_event = 'PgSleep'"


@dataclass(frozen=True)
class Case:
    scope: str = "item/1"
    has_new_leases: bool = False
    next_version: str = "version + 1"


CASES = {
    "One row": Case(),
    "First write of each lease": Case(has_new_leases=True),
    "Subtree": Case("item/**"),
    "`next_version`": Case(next_version="ringfence.next_version(version)"),
}


class Writer:
    """Updates one row in its own database, whose guard follows the fences stream."""

    def __init__(self, postgres: Postgres, schema: str, case: Case) -> None:
        self.case, self.grant = case, Grant("cluster", 1, {case.scope: "x"})
        self.database = psycopg.connect(postgres.create_database(), autocommit=True)
        self.database.execute(schema + TABLES.format(rows=1))
        announce(self.database, self.grant)
        observe(self.database, self.grant)
        self.turn()

    def turn(self) -> Cost:
        """The CPU times include the announcements of new leases, and the latency does not."""
        backend = [self.database.info.backend_pid]
        own_s, backend_ms = time.process_time(), cpu_ms(backend)
        latency_ms = statistics.median(self._write_ms() for _ in range(WRITES_PER_TURN))
        used = (time.process_time() - own_s) * 1000, cpu_ms(backend) - backend_ms
        return Cost(latency_ms, *(each / WRITES_PER_TURN for each in used))

    def _write_ms(self) -> float:
        database = self.database
        if self.case.has_new_leases:
            self.grant = replace(self.grant, fence=self.grant.fence + 1)
            announce(database, self.grant)
        attempt = self.grant.attempt()
        update = f"UPDATE items SET version = {self.case.next_version} WHERE id = 1"
        started = time.perf_counter()
        with database.transaction():
            assert judge(database, attempt) == "permitted"
            database.execute(update)
            value(database, "SELECT ringfence.finish(%s, 200)", attempt)
        return (time.perf_counter() - started) * 1000


def compare(postgres: Postgres, case: Case, rounds: int) -> tuple[list[Cost], list[Cost]]:
    """Return each round's cost on migration 9 and on the current schema, which take turns."""
    old = Writer(postgres, migrations("000*"), Case(case.scope, case.has_new_leases))
    new = Writer(postgres, migrations(), case)
    costs: dict[Writer, list[Cost]] = {old: [], new: []}
    with old.database, new.database:
        for _ in range(rounds):
            turns = [(writer, writer.turn()) for writer in [old, new, new, old] * (TURNS_PER_ROUND // 2)]
            for writer, means in costs.items():
                means.append(mean([cost for each, cost in turns if each is writer]))
    return costs[old], costs[new]


def revocations_ms(cluster: Cluster, releases: Releases, database: psycopg.Connection) -> list[float]:
    """Time each revocation from its request to the first rejected write. The slow writer's lease is first."""
    run, delays_ms = cluster.run(), []
    leases = {f"r{n}": run.acquire(f"release/r{n}") for n in range(REVOCATIONS)}
    for name, lease in leases.items():
        releases.put(name, lease["grant"], CREATE).raise_for_status()
    database.execute(SLOW_TRIGGER)
    with ThreadPoolExecutor() as pool:
        pool.submit(releases.put, "r0", leases["r0"]["grant"], {"If-Match": '"1"'})
        wait_until("the slow write runs", lambda: value(database, f"SELECT count(*) {SLEEPING}"))
        # Writes to its own resource wait for it, so only the others are timed.
        revoke(cluster, leases.pop("r0"))
        for name, lease in leases.items():
            started = time.perf_counter()
            revoke(cluster, lease)
            while (error := error_of(releases.put(name, lease["grant"], CREATE))) != (409, "stale_fence"):
                assert error == (412, "stale_version"), error
            delays_ms.append((time.perf_counter() - started) * 1000)
        assert value(database, f"SELECT count(pg_cancel_backend(pid)) {SLEEPING}"), "the slow write ended"
    return delays_ms


def report_revocations(postgres: Postgres, cluster: Cluster, directory: Path, framework: str) -> None:
    dsn = postgres.create_database()
    with (
        Example(framework, directory, dsn, cluster.urls, cluster.role("target").token) as service,
        psycopg.connect(dsn, autocommit=True) as database,
    ):
        delays_ms = revocations_ms(cluster, Releases(service.url), database)
    print(f"| {framework} | {statistics.median(delays_ms):.0f} ms | {max(delays_ms):.0f} ms |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5, help="Rounds per comparison. Default: 5.")
    args = parser.parse_args()
    with closing(Postgres(fsync=True)) as postgres, tempfile.TemporaryDirectory() as directory:
        print("| Path | Per write | Migration 9 | Current | Ratio (range of rounds) |")
        print("| --- | --- | --- | --- | --- |")
        for name, case in CASES.items():
            report(name, *compare(postgres, case, args.rounds))
        print("\n| Service | Revocation beside a slow write, p50 | Maximum |\n| --- | --- | --- |")
        with closing(Cluster(Path(directory), Binaries.from_environment(), size=1)) as cluster:
            cluster.start()
            for framework in ("fastapi", "express"):
                report_revocations(postgres, cluster, Path(directory), framework)


if __name__ == "__main__":
    main()
