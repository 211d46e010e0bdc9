"""Measure what waiting leases and jobs cost a node and a client, and how long they take to serve."""

import argparse
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import product
from pathlib import Path
from typing import NamedTuple

import ringfence

from approvals.rules.tenant import Tenant
from harness import REPOSITORY, Binaries, Cluster
from harness.cpu_time import tree_cpu_s

SCOPE = "bench/queue"
# The time in which a client merges its polls, and the nodes finish their work on the arrivals.
SETTLE_S = 8
CLIENTS = {
    "python": [sys.executable, str(REPOSITORY / "bench/waiting_client.py")],
    "typescript": ["node", str(REPOSITORY / "sdk/typescript/bench/waiting.js")],
}


class Idle(NamedTuple):
    disk_kb_per_s: float
    """The writes of the node that writes most."""
    client_cpu: float


def written_bytes(cluster: Cluster) -> list[int]:
    texts = (Path(f"/proc/{node.process.pid}/io").read_text() for node in cluster.nodes)
    return [int(text.partition("\nwrite_bytes: ")[2].split()[0]) for text in texts]


def measure_idle(cluster: Cluster, seconds: float, client: subprocess.Popen[bytes] | None = None) -> Idle:
    time.sleep(SETTLE_S)
    before, cpu_s = written_bytes(cluster), tree_cpu_s(client.pid) if client else 0
    time.sleep(seconds)
    most = max(after - start for after, start in zip(written_bytes(cluster), before, strict=True))
    return Idle(most / seconds / 1000, (tree_cpu_s(client.pid) - cpu_s) / seconds if client else 0)


@contextmanager
def waiters(command: list[str], env: dict[str, str]) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(command, env=env) as process:
        try:
            yield process
        finally:
            process.kill()


def measure(cluster: Cluster, client: str, kind: str, count: int, idle_s: float) -> str:
    """Queue `count` waiters behind one holder, leave them for `idle_s`, and serve them."""
    token, columns = Tenant(cluster).orchestrator.token, ["", ""]
    with ringfence.Client(cluster.urls, token) as own, own.run("holder") as run:
        holder = run.lease(SCOPE, ttl=3600).acquire()

        def queue() -> list[str]:
            return [each["lease"] for each in own.get_resource(SCOPE)["waiting"]]

        with waiters([*CLIENTS[client], kind, str(count), SCOPE], cluster.cli_env(token)) as process:
            while process.poll() is None and len(queue()) < count:
                time.sleep(1)
            queued = queue()
            if idle_s:
                idle = measure_idle(cluster, idle_s, process)
                columns = [f"{idle.disk_kb_per_s:.0f} kB/s", f"{idle.client_cpu:.1%}"]
            else:
                time.sleep(SETTLE_S)
            if len(queued) != count or queue() != queued:
                raise SystemExit("benchmark failed: a waiter has lost its position")

            started = time.monotonic()
            holder.release()
            if process.wait(1800):
                raise SystemExit("benchmark failed: a waiter was not served")
            elapsed_s = time.monotonic() - started

    each_ms = elapsed_s * 1000 / count
    return f"| {client} | {count} {kind} | {' | '.join(columns)} | {elapsed_s:.1f} s | {each_ms:.1f} ms |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    counts = "Numbers of waiters. The idle cost is measured for the largest. Default: 250 500 1000."
    parser.add_argument("--counts", type=int, nargs="+", default=[250, 500, 1000], help=counts)
    parser.add_argument("--clients", nargs="+", choices=CLIENTS, default=list(CLIENTS), help="Default: both.")
    parser.add_argument(
        "--kinds", nargs="+", choices=["leases", "jobs"], default=["leases", "jobs"], help="Default: both."
    )
    parser.add_argument("--seconds", type=float, default=30, help="Idle time, in seconds. Default: 30.")
    args = parser.parse_args()

    with (
        tempfile.TemporaryDirectory() as directory,
        closing(Cluster(Path(directory), Binaries.from_environment())) as cluster,
    ):
        idle = measure_idle(cluster.start(), args.seconds)
        print(f"Without waiters, a node writes {idle.disk_kb_per_s:.0f} kB/s.\n")
        print("| Client | Waiters | A node's writes | Client's CPU | Time to serve | Per waiter |")
        print("| --- " * 6 + "|")
        for client, kind, count in product(args.clients, args.kinds, args.counts):
            idle_s = args.seconds if count == max(args.counts) else 0
            print(measure(cluster, client, kind, count, idle_s), flush=True)


if __name__ == "__main__":
    main()
