"""Compare the time that a step adds to its guarded write with a lease cycle of the Python SDK."""

import argparse
import statistics
import tempfile
import time
import uuid
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path

import httpx
import ringfence

from harness import Binaries, Cluster, Service

GOAL = 1.5
SCOPE = "ticket-queue/bench"


@dataclass
class Workloads:
    client: ringfence.Client
    run: ringfence.Run
    http: httpx.Client
    count: int

    def lease_cycles(self) -> None:
        for _ in range(self.count):
            with self.run.lease(SCOPE) as lease:
                lease.headers()

    def plain_writes(self) -> None:
        with self.run.lease(SCOPE) as lease:
            source = uuid.uuid4().hex
            for number in range(self.count):
                self._write(lease, source, number)

    def job(self) -> None:
        """The end of the block looks up every write, so each step bears its share of that."""
        with self.client.take(self.client.assign_job(uuid.uuid4().hex, SCOPE)) as lease:
            for number in range(self.count):
                lease.step(f"ticket-{number}", self._write, lease, lease.job, number)

    def _write(self, lease: ringfence.Lease, source: str, number: int) -> int:
        ticket = {"source": source, "source_event_id": str(number), "title": "The disk is full"}
        response = self.http.post("/v1/queues/bench/tickets", json=ticket, auth=ringfence.GuardAuth(lease))
        if "Ringfence-Guard" not in response.raise_for_status().headers:
            raise SystemExit("benchmark failed: the service does not answer lookups")
        return int(response.json()["id"])


def measure_round(workloads: Workloads, number: int) -> list[float]:
    """Return the milliseconds per cycle, write and step. The order rotates, so that all see the same load."""
    parts, times_ms = [workloads.lease_cycles, workloads.plain_writes, workloads.job], {}
    first = number % len(parts)
    for part in parts[first:] + parts[:first]:
        started = time.perf_counter()
        part()
        times_ms[part] = (time.perf_counter() - started) * 1000 / workloads.count
    return [times_ms[part] for part in parts]


def report(workloads: Workloads, rounds: int) -> None:
    _warm_up, *times_ms = (measure_round(workloads, number) for number in range(rounds + 1))
    cycle_ms, write_ms, step_ms = map(statistics.median, zip(*times_ms, strict=True))
    low, ratio, high = statistics.quantiles((step - write) / cycle for cycle, write, step in times_ms)
    print(f"lease cycle {cycle_ms:.2f} ms, guarded write {write_ms:.2f} ms, in a step {step_ms:.2f} ms")
    print(
        f"each of {workloads.count} steps adds {ratio:.2f} lease cycles (quartiles {low:.2f} to {high:.2f}); "
        f"the goal of {GOAL} is {'met' if ratio <= GOAL else 'missed'}"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=30, help="Rounds, at least 2. Default: 30.")
    parser.add_argument("--steps", type=int, default=20, help="Steps per job. Default: 20.")
    args, binaries = parser.parse_args(), Binaries.from_environment()
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        cluster = stack.enter_context(closing(Cluster(Path(directory), binaries))).start()
        service = Service("tickets", Path(directory), binaries, cluster.urls)
        stack.callback(service.kill)
        with (
            ringfence.Client(cluster.leader().url, cluster.role("orchestrator").token) as client,
            client.run() as run,
            httpx.Client(base_url=service.start().url, trust_env=False) as http,
        ):
            report(Workloads(client, run, http, args.steps), args.rounds)


if __name__ == "__main__":
    main()
