"""Compare an agent's write to each guide's service with the same handler unguarded."""

import argparse
import asyncio
import itertools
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
from psycopg.conninfo import conninfo_to_dict

from guard.sql.support import migrations
from harness import REPOSITORY, Api, Binaries, Cluster, Postgres, Process, reserve_port, wait_until
from harness.api import HTTP

FRAMEWORKS = ["express", "rust", "fastapi"]
# A round alternates between the services this often, so that both see the same machine load.
TURNS_PER_ROUND = 4
WRITES_PER_TURN = 32
# PostgreSQL caches plans per connection, and Node compiles a function after many calls.
WARM_UP_WRITES = 320
LAST_CHUNK = b"0\r\n\r\n"
POSITION = "Ringfence-Read-Position"
PRODUCTS = """
    CREATE TABLE products (id integer PRIMARY KEY, cents integer NOT NULL);
    INSERT INTO products SELECT id, 0 FROM generate_series(1, 1000) AS id;"""
RECORDS = """
    CREATE TABLE records (principal text, key text, fingerprint text NOT NULL, status integer, headers jsonb,
        body bytea, created timestamptz NOT NULL DEFAULT now(), PRIMARY KEY (principal, key));
    CREATE INDEX ON records (created)"""
TABLES = (
    """
    CREATE TABLE items (id bigint PRIMARY KEY, version bigint NOT NULL, title text);
    INSERT INTO items SELECT id, 1 FROM generate_series(1, {rows}) AS id;"""
    + RECORDS
)
BACKENDS = """SELECT pid FROM pg_stat_activity
    WHERE datname = current_database() AND backend_type = 'client backend' AND pid <> pg_backend_pid()"""


@dataclass
class Writer:
    """An agent that reads its own row at the start of each turn, and then updates it under one grant."""

    id: int
    grant: str = ""
    position: str = ""
    cents: int = 0

    def read(self, port: int) -> None:
        headers = {"Authorization": "Bearer bot", "Ringfence-Grant": self.grant}
        response = HTTP.get(f"http://127.0.0.1:{port}/products/{self.id}", headers=headers)
        direct = response.raise_for_status().headers[POSITION]
        # The header has the form in which an SDK sends it.
        self.position = f"{direct.rpartition('=')[2]},{direct},writer={uuid.uuid4().hex}"

    async def write(self, port: int, count: int) -> list[float]:
        """Return the latencies in milliseconds. An HTTP library would use as much CPU time as the service."""
        reader, stream = await asyncio.open_connection("127.0.0.1", port)
        latencies_ms = []
        with closing(stream):
            for _ in range(count):
                request, started = self._next_request(), time.perf_counter()
                stream.write(request)
                head = await reader.readuntil(b"\r\n\r\n")
                length = re.search(rb"(?i)content-length: (\d+)", head)
                body = await (reader.readexactly(int(length[1])) if length else reader.readuntil(LAST_CHUNK))
                latencies_ms.append((time.perf_counter() - started) * 1000)
                if not head.startswith(b"HTTP/1.1 200"):
                    raise RuntimeError(f"a write failed: {(head + body).decode()}")
        return latencies_ms

    def _next_request(self) -> bytes:
        self.cents += 1
        body = f'{{"cents": {self.cents}}}'
        guarded = f"Ringfence-Grant: {self.grant}\r\n{POSITION}: {self.position}\r\n" if self.grant else ""
        return (
            f"PUT /products/{self.id} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer bot\r\n{guarded}"
            f"Idempotency-Key: {uuid.uuid4()}\r\n"
            f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n{body}"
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

    def run(self, writes: int) -> Cost:
        async def write_all() -> list[float]:
            count = max(1, writes // len(self.writers))
            results = await asyncio.gather(*(each.write(self.port, count) for each in self.writers))
            return list(itertools.chain(*results))

        if self.writers[0].grant:
            # A guard does this periodically. The rows of this benchmark would collect unusually many records.
            self.database.execute("SELECT ringfence.compact_all()")
            for writer in self.writers:
                writer.read(self.port)

        groups = [[self.pid], [pid for (pid,) in self.database.execute(BACKENDS)]]
        before = [cpu_ms(pids) for pids in groups]
        latencies_ms = asyncio.run(write_all())
        used = [
            (cpu_ms(pids) - start) / len(latencies_ms) for pids, start in zip(groups, before, strict=True)
        ]
        return Cost(statistics.median(latencies_ms), *used)


def cpu_ms(pids: list[int]) -> float:
    """Read the clocks of `clock_getcpuclockid`, which also count the threads that have ended."""
    return sum(time.clock_gettime_ns(~pid << 3 | 2) for pid in pids) / 1e6


def command_of(framework: str, port: int) -> list[object]:
    if framework == "express":
        return ["node", REPOSITORY / "sdk/typescript/bench/guard-service.js"]
    if framework == "rust":
        return [Binaries.from_environment().example("guard-bench")]
    app = ["bench.sdk_guard_service:app", "--app-dir", REPOSITORY]
    return [sys.executable, "-m", "uvicorn", *app, "--port", port, "--no-access-log"]


@contextmanager
def serve(
    postgres: Postgres, framework: str, connections: int, cluster: Cluster | None, has_writers: bool = True
) -> Iterator[Service]:
    """Start a service with its own database, and a client per connection. A cluster makes it guarded."""
    dsn, port, name = postgres.create_database(), reserve_port(), uuid.uuid4().hex
    database_url = "postgresql:///{dbname}?host={host}&user={user}".format(**conninfo_to_dict(dsn))
    env = {"CONNECTIONS": str(connections), "DATABASE_URL": database_url, "PORT": str(port)}
    writers, leases = [Writer(id) for id in range(1, connections + 1) if has_writers], []
    if cluster:
        postgres.sql(dsn, f"BEGIN; {PRODUCTS} {migrations()} SELECT ringfence.protect_schema('shop'); COMMIT")
        env |= cluster.cli_env(cluster.role("target", name).token)
        orchestrator = cluster.role("orchestrator", f"agent-{name}")
        run = Api(cluster.urls, orchestrator.call("POST", "/v1/runs", {"name": name})["token"])
        for writer in writers:
            leases.append(run.acquire(f"shop/products/{writer.id}"))
            writer.grant = leases[-1]["grant"]
    else:
        postgres.sql(dsn, PRODUCTS + RECORDS)

    with tempfile.TemporaryDirectory() as directory, psycopg.connect(dsn, autocommit=True) as database:
        process = Process(command_of(framework, port), Path(directory, framework), env)
        try:
            url = f"http://127.0.0.1:{port}"
            wait_until(f"{framework} responds", lambda: not process.running or HTTP.get(url), 120)
            assert process.running, process.stderr
            yield Service(port, process.pid, database, writers)
        finally:
            process.kill()
    for lease in leases:
        run.call("DELETE", f"/v1/leases/{lease['id']}")


def measure(services: Sequence[Service], rounds: int) -> list[list[Cost]]:
    """Return the cost of each service in each round."""
    for service in services:
        service.run(WARM_UP_WRITES)
    turns: list[list[Cost]] = [[] for _ in services]
    for number in range(rounds * TURNS_PER_ROUND):
        for service, costs in list(zip(services, turns, strict=True))[:: 1 if number % 2 else -1]:
            costs.append(service.run(WRITES_PER_TURN))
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
        print_row(name, title, plain, checked, "ms")


def print_row(name: str, title: str, plain: Sequence[float], checked: Sequence[float], unit: str) -> None:
    ratios = [a / b for a, b in zip(checked, plain, strict=True)]
    times = f"{statistics.median(plain):.2f} {unit} | {statistics.median(checked):.2f} {unit}"
    ratio = f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
    print(f"| {name} | {title} | {times} | {ratio} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=FRAMEWORKS, help="One framework. Default: all.")
    parser.add_argument("--rounds", type=int, default=5, help="Rounds per comparison. Default: 5.")
    parser.add_argument("--connections", type=int, nargs="+", default=[1, 16], help="Default: 1 16.")
    args = parser.parse_args()
    with (
        tempfile.TemporaryDirectory() as directory,
        closing(Cluster(Path(directory), Binaries.from_environment(), size=1)) as cluster,
        closing(Postgres(fsync=True)) as postgres,
    ):
        cluster.start()
        print("| Service | Per write | Baseline | Guarded | Ratio (range of rounds) |")
        print("| --- | --- | --- | --- | --- |")
        for framework in [args.only] if args.only else FRAMEWORKS:
            for connections in args.connections:
                with (
                    serve(postgres, framework, connections, None) as baseline,
                    serve(postgres, framework, connections, cluster) as guarded,
                ):
                    costs = measure([baseline, guarded], args.rounds)
                report(f"{framework}, connections: {connections}", *costs)


if __name__ == "__main__":
    main()
