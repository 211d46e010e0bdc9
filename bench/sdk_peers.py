"""Compare each SDK's lease cycle with a peer's lock, and the CPU time of asyncio with that of TypeScript."""

import argparse
import json
import os
import socket
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

import httpx

from harness import REPOSITORY, Binaries, Cluster, Process, reserve_port, wait_until

TOOLS = REPOSITORY / "target/tools"
PYTHON = (sys.executable, str(REPOSITORY / "bench/sdk_worker.py"))
NODE = ("node", str(REPOSITORY / "bench/clients/worker.js"))
ZOOKEEPER = (
    "java",
    "-cp",
    "/usr/share/java/zookeeper.jar",
    "org.apache.zookeeper.server.quorum.QuorumPeerMain",
)
ZOOKEEPER_SETTINGS = "tickTime=2000\ninitLimit=10\nsyncLimit=5\nmaxClientCnxns=0\nadmin.enableServer=false\n"
# Each client, its peer and the peer's server.
LOCKS = {
    "asyncio": ((*PYTHON, "cycles"), (*PYTHON, "aetcd"), "etcd"),
    "threads": ((*PYTHON, "threads"), (*PYTHON, "kazoo"), "zookeeper"),
    "typescript": ((*NODE, "cycles"), (*NODE, "etcd3"), "etcd"),
    "asyncio-handoffs": ((*PYTHON, "handoffs"), (*PYTHON, "aetcd_handoffs"), "etcd"),
    "threads-handoffs": ((*PYTHON, "thread_handoffs"), (*PYTHON, "kazoo_handoffs"), "zookeeper"),
    "typescript-handoffs": ((*NODE, "handoffs"), (*NODE, "etcd3_handoffs"), "etcd"),
}
CONTENDERS = 32
FEATURES = {
    "steps": "A job of five steps without writes",
    "once": "A run-once call",
    "renewals": "A renewal, with a run for each lease",
    "batch": "A renewal, with one run for all leases",
}


class Round(NamedTuple):
    rate: float
    cpu_ms: float


class Worker:
    def __init__(self, command: Sequence[str], home: Path, token: str = "") -> None:
        path = os.pathsep.join([os.environ.get("PYTHONPATH", ""), str(TOOLS / "peer-clients")])
        env = {"PATH": os.environ["PATH"], "HOME": str(home), "PYTHONPATH": path, "RINGFENCE_TOKEN": token}
        self._process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=env
        )

    def exchange(self, *arguments: object) -> Any:
        assert self._process.stdin and self._process.stdout
        print(json.dumps(arguments), file=self._process.stdin, flush=True)
        if not (line := self._process.stdout.readline()):
            raise SystemExit("benchmark failed: a client has exited")
        return json.loads(line)

    def run(self, tasks: int, seconds: float) -> Round:
        count, elapsed_s, cpu_s = self.exchange(tasks, seconds)
        return Round(count / elapsed_s, cpu_s * 1000 / count)

    def close(self) -> None:
        self._process.kill()
        self._process.wait()


def start_etcd(directory: Path, stack: ExitStack) -> str:
    """Return the leader's URL."""
    urls, peers = ([f"http://127.0.0.1:{reserve_port()}" for _ in range(3)] for _ in range(2))
    members = ",".join(f"node-{n}={peer}" for n, peer in enumerate(peers))
    for n, (url, peer) in enumerate(zip(urls, peers, strict=True)):
        command = [f"{TOOLS}/peers/etcd", "--name", f"node-{n}", "--data-dir", f"{directory}/etcd-{n}"]
        command += ["--initial-cluster", members, "--log-level", "warn"]
        command += ["--listen-client-urls", url, "--advertise-client-urls", url]
        command += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
        stack.callback(Process(command, directory / f"etcd-{n}", {"HOME": str(directory / "home")}).kill)

    def leads(url: str) -> bool:
        with suppress(httpx.TransportError, KeyError, ValueError):
            status = httpx.post(f"{url}/v3/maintenance/status", json={}, trust_env=False).json()
            return bool(status["leader"] == status["header"]["member_id"])
        return False

    return wait_until("etcd has a leader", lambda: next(filter(leads, urls), None))


def start_zookeeper(directory: Path, stack: ExitStack) -> str:
    """Return the leader's address."""
    ports = [reserve_port() for _ in range(3)]
    members = "".join(f"server.{n}=127.0.0.1:{reserve_port()}:{reserve_port()}\n" for n in (1, 2, 3))
    for n, port in enumerate(ports, 1):
        data, config = directory / f"zookeeper-{n}", directory / f"zookeeper-{n}.cfg"
        data.mkdir()
        (data / "myid").write_text(f"{n}\n")
        own = f"dataDir={data}\nclientPort={port}\nclientPortAddress=127.0.0.1\n"
        config.write_text(ZOOKEEPER_SETTINGS + own + members)
        stack.callback(Process([*ZOOKEEPER, config], data, {"HOME": str(directory / "home")}).kill)

    def leads(port: int) -> bool:
        with suppress(OSError), socket.create_connection(("127.0.0.1", port), 5) as connection:
            connection.sendall(b"srvr")
            return b"Mode: leader" in connection.makefile("rb").read()
        return False

    return f"127.0.0.1:{wait_until('ZooKeeper has a leader', lambda: next(filter(leads, ports), None))}"


@contextmanager
def testbed() -> Iterator[tuple[Path, ExitStack, str, str]]:
    """Yield a directory, a stack for further processes, and a new cluster's leader and token."""
    with tempfile.TemporaryDirectory() as name, ExitStack() as stack:
        directory = Path(name)
        (directory / "home").mkdir()
        cluster = stack.enter_context(closing(Cluster(directory / "ringfence", Binaries.from_environment())))
        yield directory, stack, cluster.start().leader().url, cluster.role("orchestrator").token


def interleave(workers: Sequence[Worker], tasks: int, seconds: float, rounds: int) -> list[list[Round]]:
    """Return the rounds of each worker. They take turns, so that all see the same machine."""
    results: dict[Worker, list[Round]] = {worker: [] for worker in workers}
    for number in range(rounds):
        for worker in reversed(workers) if number % 2 else workers:
            results[worker].append(worker.run(tasks, seconds))
    return list(results.values())


def ratio(ours: Sequence[object], theirs: Sequence[object], field: str) -> str:
    ratios = [getattr(a, field) / getattr(b, field) for a, b in zip(ours, theirs, strict=True)]
    return f"{statistics.median(ratios):.2f}x ({min(ratios):.2f} to {max(ratios):.2f})"


def medians(rounds: Sequence[Round]) -> Round:
    return Round(*map(statistics.median, zip(*rounds, strict=True)))


def compare_locks(name: str, args: argparse.Namespace) -> None:
    own, peer, server = LOCKS[name]
    at_once = [CONTENDERS] if name.endswith("-handoffs") else args.at_once
    with testbed() as (directory, stack, url, token):
        address = {"etcd": start_etcd, "zookeeper": start_zookeeper}[server](directory, stack)
        workers = [
            stack.enter_context(closing(Worker([*own, url], directory / "home", token))),
            stack.enter_context(closing(Worker([*peer, address], directory / "home"))),
        ]
        workers[0].run(max(at_once), args.warm_up)
        # The JVM reaches its speed late.
        workers[1].run(max(at_once), args.warm_up * (10 if server == "zookeeper" else 1))
        for tasks in at_once:
            ours, theirs = interleave(workers, tasks, args.seconds, args.rounds)
            a, b = medians(ours), medians(theirs)
            print(
                f"{name} beside {peer[-1]}, {tasks} at once: {ratio(ours, theirs, 'rate')} the rate; "
                f"{a.rate:.0f} and {b.rate:.0f} cycles/s; client CPU {a.cpu_ms:.3f} and {b.cpu_ms:.3f} ms",
                flush=True,
            )


def compare_languages(name: str, args: argparse.Namespace) -> None:
    tasks, is_renewal = max(args.at_once), name in ("renewals", "batch")
    with testbed() as (directory, stack, url, token):
        workers = [
            stack.enter_context(closing(Worker([*program, name, url], directory / "home", token)))
            for program in (PYTHON, NODE)
        ]
        # A round of renewals takes one interval.
        for worker in workers:
            worker.run(tasks, 0 if is_renewal else args.warm_up)
        ours, theirs = interleave(workers, tasks, 0 if is_renewal else args.seconds, args.rounds)
    print(
        f"{FEATURES[name]}, {tasks} at once: asyncio takes {ratio(ours, theirs, 'cpu_ms')} the CPU time of "
        f"TypeScript; {medians(ours).cpu_ms:.3f} and {medians(theirs).cpu_ms:.3f} ms",
        flush=True,
    )


def main() -> None:
    parts = [*LOCKS, *FEATURES]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", choices=parts, default=parts, help="Default: all.")
    parser.add_argument("--at-once", nargs="+", type=int, default=[1, 64, 512], help="Default: 1 64 512.")
    parser.add_argument("--rounds", type=int, default=5, help="Rounds of each comparison. Default: 5.")
    parser.add_argument("--seconds", type=float, default=3, help="Length of a round. Default: 3.")
    parser.add_argument(
        "--warm-up", type=float, default=6, help="In seconds. ZooKeeper gets ten times as long. Default: 6."
    )
    args = parser.parse_args()
    for name in args.only:
        (compare_locks if name in LOCKS else compare_languages)(name, args)


if __name__ == "__main__":
    main()
