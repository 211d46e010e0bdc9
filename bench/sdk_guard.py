"""Compare a guarded FastAPI or Express route with the same route that inserts an idempotency record."""

import argparse
import asyncio
import itertools
import json
import re
import statistics
import sys
import tempfile
import time
import uuid
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

import psycopg

from guard.python_sdk.library.support import JWKS, grant_for
from guard.sql.examples import database_url
from harness import REPOSITORY, Postgres, Process, reserve_port, wait_until
from harness.api import HTTP

# A round alternates between the routes this often, so that both see the same machine load.
TURNS_PER_ROUND = 4
WRITES_PER_TURN = 32
# PostgreSQL caches plans per connection, and Node compiles a function after many calls.
WARM_UP_WRITES = 320
BODY = '{"title": "A new title"}'
TABLES = """
    CREATE TABLE items (id bigint PRIMARY KEY, version bigint NOT NULL, title text);
    INSERT INTO items SELECT id, 1 FROM generate_series(1, {rows}) AS id;
    CREATE TABLE records (principal text, key text, fingerprint text NOT NULL, status integer, headers jsonb,
        body bytea, created timestamptz NOT NULL DEFAULT now(), PRIMARY KEY (principal, key));
    CREATE INDEX ON records (created)"""
BACKENDS = """SELECT pid FROM pg_stat_activity
    WHERE datname = current_database() AND backend_type = 'client backend' AND pid <> pg_backend_pid()"""


@dataclass
class Writer:
    """A client that updates its own row under one grant."""

    id: int
    grant: str
    version: int = 1

    async def write(self, port: int, route: str, count: int) -> list[float]:
        """Return the latencies in milliseconds. An HTTP library would use as much CPU time as the service."""
        reader, stream = await asyncio.open_connection("127.0.0.1", port)
        latencies_ms = []
        with closing(stream):
            for _ in range(count):
                started = time.perf_counter()
                stream.write(self._request(route))
                head = await reader.readuntil(b"\r\n\r\n")
                [length] = re.findall(rb"(?i)content-length: (\d+)", head)
                body = await reader.readexactly(int(length))
                latencies_ms.append((time.perf_counter() - started) * 1000)
                if not head.startswith(b"HTTP/1.1 200"):
                    raise RuntimeError(f"a write to /{route} failed: {(head + body).decode()}")
                self.version += 1
        return latencies_ms

    def _request(self, route: str) -> bytes:
        return (
            f"PUT /{route}/{self.id} HTTP/1.1\r\nHost: localhost\r\nRingfence-Grant: {self.grant}\r\n"
            f'Idempotency-Key: {uuid.uuid4()}\r\nIf-Match: "{self.version}"\r\n'
            f"Content-Type: application/json\r\nContent-Length: {len(BODY)}\r\n\r\n{BODY}"
        ).encode()


@dataclass
class Cost:
    """The median latency and the mean CPU time of a write."""

    latency_ms: float
    service_cpu_ms: float
    postgres_cpu_ms: float

    @property
    def cpu_ms(self) -> float:
        return self.service_cpu_ms + self.postgres_cpu_ms


@dataclass
class Service:
    port: int
    pid: int
    database: psycopg.Connection
    writers: list[Writer]

    def run(self, route: str, writes: int) -> Cost:
        async def write_all() -> list[float]:
            count = max(1, writes // len(self.writers))
            results = await asyncio.gather(*(each.write(self.port, route, count) for each in self.writers))
            return list(itertools.chain(*results))

        groups = [[self.pid], [pid for (pid,) in self.database.execute(BACKENDS)]]
        before = [cpu_ms(pids) for pids in groups]
        latencies_ms = asyncio.run(write_all())
        used = [
            (cpu_ms(pids) - start) / len(latencies_ms) for pids, start in zip(groups, before, strict=True)
        ]
        return Cost(statistics.median(latencies_ms), *used)


def cpu_ms(pids: list[int]) -> float:
    files = (file for pid in pids for file in Path(f"/proc/{pid}/task").glob("*/schedstat"))
    return sum(int(file.read_text().split()[0]) for file in files) / 1e6


def command_of(framework: str, port: int) -> list[object]:
    if framework == "express":
        return ["node", REPOSITORY / "sdk/typescript/bench/guard-service.js"]
    app = ["bench.sdk_guard_service:app", "--app-dir", REPOSITORY]
    return [sys.executable, "-m", "uvicorn", *app, "--port", port, "--no-access-log"]


@contextmanager
def serve(postgres: Postgres, framework: str, connections: int) -> Iterator[Service]:
    """Start a service with its own database, and one client for each connection of its pool."""
    dsn, port = postgres.create_database(), reserve_port()
    postgres.sql(dsn, TABLES.format(rows=connections))
    env = {
        "CONNECTIONS": str(connections),
        "DATABASE_URL": database_url(dsn),
        "JWKS": json.dumps(JWKS),
        "PORT": str(port),
    }
    writers = [Writer(id, grant_for(str(id))) for id in range(1, connections + 1)]
    with tempfile.TemporaryDirectory() as directory, psycopg.connect(dsn, autocommit=True) as database:
        process = Process(command_of(framework, port), Path(directory, framework), env)
        try:
            url = f"http://127.0.0.1:{port}"
            wait_until(f"{framework} responds", lambda: not process.running or HTTP.get(url), 120)
            assert process.running, process.stderr
            yield Service(port, process.pid, database, writers)
        finally:
            process.kill()


def measure(routes: Sequence[tuple[Service, str]], rounds: int) -> list[list[Cost]]:
    """Return the cost of each route in each round."""
    for service, route in routes:
        service.run(route, WARM_UP_WRITES)
    turns: list[list[Cost]] = [[] for _ in routes]
    for number in range(rounds * TURNS_PER_ROUND):
        for (service, route), costs in list(zip(routes, turns, strict=True))[:: 1 if number % 2 else -1]:
            costs.append(service.run(route, WRITES_PER_TURN))
    return [
        [mean(costs[n : n + TURNS_PER_ROUND]) for n in range(0, len(costs), TURNS_PER_ROUND)]
        for costs in turns
    ]


def mean(costs: list[Cost]) -> Cost:
    return Cost(*map(statistics.mean, zip(*(vars(cost).values() for cost in costs), strict=True)))


def report(name: str, baseline: list[Cost], guarded: list[Cost]) -> None:
    measures = {
        "p50 latency": "latency_ms",
        "CPU time": "cpu_ms",
        "CPU time of the service": "service_cpu_ms",
        "CPU time of PostgreSQL": "postgres_cpu_ms",
    }
    for title, field in measures.items():
        plain, checked = ([getattr(cost, field) for cost in costs] for costs in (baseline, guarded))
        ratios = [a / b for a, b in zip(checked, plain, strict=True)]
        times = f"{statistics.median(plain):.2f} ms | {statistics.median(checked):.2f} ms"
        ratio = f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
        print(f"| {name} | {title} | {times} | {ratio} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=["fastapi", "express"], help="One framework. Default: both.")
    parser.add_argument("--rounds", type=int, default=5, help="Rounds per comparison. Default: 5.")
    args = parser.parse_args()
    with closing(Postgres(fsync=True)) as postgres:
        print("| Service | Per write | Baseline | Guarded | Ratio (range of rounds) |")
        print("| --- | --- | --- | --- | --- |")
        for framework in [args.only] if args.only else ["fastapi", "express"]:
            for connections in (1, 16):
                with serve(postgres, framework, connections) as service:
                    costs = measure([(service, "baseline"), (service, "guarded")], args.rounds)
                report(f"{framework}, connections: {connections}", *costs)


if __name__ == "__main__":
    main()
