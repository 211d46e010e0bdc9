"""Measure `retry_on_conflict` under contention, and a job of five writes, against a guarded service.

Each write reads a row and increments it. The run fails if an increment is lost or repeated.
"""

import argparse
import statistics
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from harness import REPOSITORY, Binaries, Cluster, Postgres
from jobs.progress.driver import Driver, Failure, response_of

from .sdk_guard import BACKENDS, Service, cpu_ms, serve
from .sdk_peers import Worker, ratio
from .sdk_worker import STEPS, run_threads
from .sdk_writes_worker import HEADERS, Outcome, has_passed

PROGRAMS = {
    "python": (sys.executable, "-m", "bench.sdk_writes_worker"),
    "typescript": ("node", str(REPOSITORY / "bench/clients/writes.js")),
}
MAX_CALLS = 32
CONNECTIONS = 10
Exchange = Callable[[str, list[int], float], tuple[list[Outcome], float, float]]
"""Runs a round, as `sdk_writes_worker.py` describes."""


class Load(NamedTuple):
    mode: str
    tasks: int = 1
    rows: int = 1


class Round(NamedTuple):
    """Only finished writes count. `cpu_ms` includes the client, the service, PostgreSQL and the node."""

    rate: float
    cpu_ms: float
    client_cpu_ms: float
    outcomes: list[Outcome]


@dataclass
class RustClient:
    """The progress test's driver runs one task, so each task is a process with its own run."""

    drivers: list[Driver]
    service: str

    def increment(self, driver: Driver, row: int, mode: str) -> bool:
        url = f"{self.service}/products/{row}"
        read = response_of(driver.call("send", method="GET", url=url, headers=HEADERS))
        headers = HEADERS | ({"If-Match": read.headers["ETag"]} if mode == "if_match" else {})
        price = {"cents": read.json()["cents"] + 1}
        return has_passed(
            response_of(driver.call("send", method="PUT", url=url, headers=headers, json=price))
        )

    def write(self, driver: Driver, row: int, mode: str) -> Outcome:
        calls: list[bool] = []

        def function() -> bool:
            calls.append(self.increment(driver, row, mode))
            return calls[-1]

        if mode == "retry":
            try:
                driver.call("retry_on_conflict", function)
            except Failure:
                if len(calls) < MAX_CALLS:
                    raise
        else:
            while not function() and mode == "if_match":
                pass
        return len(calls), calls[-1]

    def exchange(self, mode: str, rows: list[int], seconds: float) -> tuple[list[Outcome], float, float]:
        outcomes: list[Outcome] = []
        pids = [driver.pid for driver in self.drivers]

        def work(task: int) -> None:
            outcomes.append(self.write(self.drivers[task], rows[task], mode))

        def under_leases(task: int) -> Any:
            if task < len(rows):
                return self.drivers[task].call("lease", lambda: under_leases(task + 1), scope="shop/**")
            before_ms = cpu_ms(pids)
            return run_threads(work, len(rows), seconds)[1], (cpu_ms(pids) - before_ms) / 1000

        elapsed_s, cpu_s = under_leases(0)
        return outcomes, elapsed_s, cpu_s


@dataclass
class Testbed:
    service: Service
    node_pid: int
    exchange: Exchange

    def servers_cpu_ms(self) -> float:
        backends = [pid for (pid,) in self.service.database.execute(BACKENDS)]
        return cpu_ms([self.service.pid, self.node_pid, *backends])

    def run(self, load: Load, seconds: float) -> Round:
        database = self.service.database
        database.execute("UPDATE products SET cents = 0 WHERE cents > 0")
        # A guard does this periodically. Otherwise a later round would have more records to check.
        database.execute("SELECT ringfence.compact_all()")

        before_ms = self.servers_cpu_ms()
        rows = [1 + task % load.rows for task in range(load.tasks)]
        outcomes, elapsed_s, client_s = self.exchange(load.mode, rows, seconds)
        total_ms = self.servers_cpu_ms() - before_ms + client_s * 1000

        writes = sum(passed for _, passed in outcomes) * (len(STEPS) if load.mode in ("lease", "job") else 1)
        [(stored,)] = database.execute("SELECT sum(cents) FROM products")
        if stored != writes:
            raise SystemExit(
                f"benchmark failed: {load} has finished {writes} increments, and stored {stored}"
            )
        return Round(writes / elapsed_s, total_ms / writes, client_s * 1000 / writes, outcomes)


@contextmanager
def start(client: str, tasks: int) -> Iterator[Testbed]:
    with tempfile.TemporaryDirectory() as name, ExitStack() as stack:
        directory, binaries = Path(name), Binaries.from_environment()
        cluster = stack.enter_context(closing(Cluster(directory, binaries, size=1))).start()
        postgres = stack.enter_context(closing(Postgres(fsync=True)))
        service = stack.enter_context(serve(postgres, "express", CONNECTIONS, cluster, has_writers=False))
        node, url = cluster.leader(), f"http://127.0.0.1:{service.port}"
        token = cluster.role("orchestrator").token

        exchange: Exchange
        if client == "rust":
            driver = [binaries.example("progress-driver")], cluster.cli_env(token), directory / "driver.log"
            drivers = [stack.enter_context(closing(Driver(*driver))) for _ in range(tasks)]
            exchange = RustClient(drivers, url).exchange
        else:
            worker = Worker([*PROGRAMS[client], node.url, url], directory, token)
            exchange = stack.enter_context(closing(worker)).exchange
        yield Testbed(service, node.process.pid, exchange)


def comparisons(part: str, at_once: Sequence[int]) -> list[tuple[Load, list[Load]]]:
    """Return each load with its baselines."""
    if part == "jobs":
        return [(Load("job", tasks, tasks), [Load("lease", tasks, tasks)]) for tasks in at_once]
    shapes = dict.fromkeys((tasks, rows) for tasks in at_once for rows in (1, tasks))
    return [(Load("retry", *shape), [Load("plain"), Load("if_match", *shape)]) for shape in shapes]


def describe(load: Load, rounds: list[Round]) -> str:
    rate, total_ms, client_ms = map(statistics.median, zip(*(each[:3] for each in rounds), strict=True))
    text = f"{load}: {rate:.1f} writes/s; CPU {total_ms:.1f} ms, of which the client {client_ms:.2f}"
    if load.mode not in ("retry", "if_match"):
        return text

    outcomes = [outcome for each in rounds for outcome in each.outcomes]
    calls, finished = [calls for calls, _ in outcomes], sum(passed for _, passed in outcomes)
    # The `If-Match` loop has no limit.
    starved = sum(calls > MAX_CALLS or not passed for calls, passed in outcomes)
    return (
        f"{text}; {(sum(calls) - finished) / finished:.2f} rejections per write; at most {max(calls)} calls; "
        f"{starved} of {len(outcomes)} needed more than {MAX_CALLS}"
    )


def measure(client: str, args: argparse.Namespace) -> None:
    compared = comparisons(args.part, args.at_once)
    results: dict[Load, list[Round]] = {each: [] for load, others in compared for each in (load, *others)}
    tasks = max(args.at_once)
    with start(client, tasks) as testbed:
        # Parallel tasks open all of the service's connections, on each of which PostgreSQL plans its queries.
        for mode in dict.fromkeys(load.mode for load in results if load.mode != "plain"):
            testbed.run(Load(mode, tasks, tasks), args.warm_up)
        for number in range(args.rounds):
            for load in reversed(results) if number % 2 else results:
                results[load].append(testbed.run(load, args.seconds))

    for load, baselines in compared:
        print(f"{client}, {describe(load, results[load])}")
        for baseline in baselines:
            rate, total, own = (ratio(results[load], results[baseline], field) for field in Round._fields[:3])
            print(f"  beside {describe(baseline, results[baseline])}")
            print(f"    rate {rate}; CPU {total}; client CPU {own}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("part", choices=["conflicts", "jobs"])
    parser.add_argument("--only", choices=[*PROGRAMS, "rust"], help="One client. Rust has no jobs.")
    parser.add_argument("--at-once", nargs="+", type=int, default=[1, 4, 32], help="Default: 1 4 32.")
    parser.add_argument("--rounds", type=int, default=3, help="Rounds of each load. Default: 3.")
    parser.add_argument("--warm-up", type=float, default=3, help="In seconds, for each mode. Default: 3.")
    parser.add_argument(
        "--seconds", type=float, default=1, help="Length of a round. Starvation needs about 90. Default: 1."
    )
    args = parser.parse_args()
    clients = [*PROGRAMS, "rust"] if args.part == "conflicts" else [*PROGRAMS]
    if args.only and args.only not in clients:
        parser.error("the Rust client is measured only for conflicts")
    for client in [args.only] if args.only else clients:
        measure(client, args)


if __name__ == "__main__":
    main()
