"""Fill one tenant with finished operations, and measure throughput, memory, disk, restart and backup."""

import argparse
import json
import os
import signal
import statistics
import sys
import tempfile
import time
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

from bench.gateway import MIB, BenchmarkError, heading, row

from harness import Api, Binaries, Cluster, Node, Process, wait_until

PARTS = 10
SAMPLES = 1000
POLL_S = 0.02
PROGRESS_S = 30
RESTART_TIMEOUT_S = 3600
HOUR_MS = 3_600_000

# Python and Lua both expand these formats. A key contains the stage and the operation's number.
KEY = "8e03978e-40d5-43dd-bc9%d-%012x"
CLAIM_STAGE = 1
CLAIM = '{"resource":"bench/items/%d","action":"write","command":{"title":"benchmark"},"lease":"LEASE"}'
COMPLETE = '{"state":"succeeded","result":{"status":201,"reference":"item-%d"}}'


def progress(message: str) -> None:
    print(time.strftime("%T"), message, file=sys.stderr, flush=True)


def peak_rss_mib(process: Process) -> float:
    """Return 0 for a process that has exited."""
    with suppress(OSError, IndexError):
        return int(Path(f"/proc/{process.pid}/status").read_text().split("VmHWM:")[1].split()[0]) / 1024
    return 0


def node_rss_mib(cluster: Cluster) -> float:
    return max(peak_rss_mib(node.process) for node in cluster.nodes)


def disk_mib(directory: Path) -> float:
    blocks = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            # The node deletes files as it compacts.
            with suppress(FileNotFoundError):
                blocks += Path(parent, name).stat().st_blocks
    return blocks * 512 / MIB


@dataclass(frozen=True)
class Part:
    rate: float
    rejected: int
    resent: int


class Workload:
    """Numbered operations under one run and one lease."""

    def __init__(self, cluster: Cluster, clients: int) -> None:
        self.cluster = cluster
        self.clients = clients
        self.run: Api = cluster.run(lifetime_ms=30 * 24 * HOUR_MS)
        self.lease = self.run.acquire("bench/items/**", ttl_ms=HOUR_MS)["id"]
        self.claim = CLAIM.replace("LEASE", self.lease)

    def renew_and_report(self, node: Node) -> None:
        archived = node.metric("ringfence_archived_operations") or 0
        progress(f"{archived:,.0f} archived, peak RSS {node_rss_mib(self.cluster):,.0f} MiB")
        self.run.call("POST", f"/v1/leases/{self.lease}/renew", {})

    def finish(self, numbers: range) -> Part:
        leader = self.cluster.leader()
        script = Path(__file__).with_suffix(".lua")
        command = ["wrk", "-t1", f"-c{self.clients}", "-d720h", "-s", script, leader.url, "--"]
        arguments = [numbers[0], numbers[-1], KEY, self.claim, COMPLETE]
        start = reported = time.perf_counter()
        wrk = Process(
            [*command, *arguments], self.cluster.directory / "wrk", {"RINGFENCE_TOKEN": self.run.token}
        )
        try:
            while wrk.running:
                time.sleep(POLL_S)
                if time.perf_counter() - reported > PROGRESS_S:
                    self.renew_and_report(leader)
                    reported = time.perf_counter()
        finally:
            wrk.kill()
        elapsed_s = time.perf_counter() - start
        sys.stderr.write(wrk.stderr)
        if status := wrk.wait():
            raise BenchmarkError(f"wrk exited with status {status}")
        self.renew_and_report(leader)
        return Part(len(numbers) / elapsed_s, **json.loads(wrk.stdout.splitlines()[-1]))

    def replays(self, node: Node, number: int) -> bool:
        """Repeat a claim. Return False if the node is unavailable; any other wrong response is an error."""
        if not node.running:
            raise BenchmarkError(f"{node} exited:\n{node.log[-2000:]}")
        body, key = (self.claim % number).encode(), KEY % (CLAIM_STAGE, number)
        response = self.run.at(node.url).request("POST", "/v1/operations", body, key)
        if response.status_code == 503:
            return False
        operation = response.json()
        if operation.get("outcome") != "replayed" or operation["result"]["reference"] != f"item-{number}":
            raise BenchmarkError(f"{node} did not replay operation {number}: {response.text}")
        return True

    def replay_s(self, node: Node, number: int) -> float:
        start = time.perf_counter()
        wait_until(
            f"{node} replays operation {number}", lambda: self.replays(node, number), RESTART_TIMEOUT_S
        )
        return time.perf_counter() - start


def fill(workload: Workload, operations: int) -> list[Part]:
    heading("Finished operations", "Rate", "Rejected", "Resent", "Peak RSS", "Disk per node")
    parts = []
    for first, end in pairwise(operations * part // PARTS for part in range(PARTS + 1)):
        part = workload.finish(range(first, end))
        parts.append(part)
        sizes = node_rss_mib(workload.cluster), disk_mib(workload.cluster.nodes[0].data_dir)
        row(f"{end:,}", f"{part.rate:,.0f}/s", part.rejected, part.resent, *(f"{s:,.0f} MiB" for s in sizes))
        sys.stdout.flush()
    return parts


def report_rss(cluster: Cluster, phase: str) -> None:
    row(f"Peak RSS of a node, {phase}", f"{node_rss_mib(cluster):,.0f} MiB")


def report_fill(cluster: Cluster, parts: list[Part]) -> None:
    rejected, ratio = sum(part.rejected for part in parts), parts[-1].rate / parts[0].rate
    row("Rejected requests", f"{rejected:,}")
    row("Rate of the last tenth / first", f"{ratio:.2f}")
    report_rss(cluster, "filling")
    for directory in sorted(filter(Path.is_dir, cluster.nodes[0].data_dir.iterdir())):
        row(f"Disk, `{directory.name}/`", f"{disk_mib(directory):,.0f} MiB")


def restart(workload: Workload) -> None:
    progress("killing and restarting all nodes")
    nodes = workload.cluster.nodes
    for node in nodes:
        node.kill()
    start = time.perf_counter()
    for node in nodes:
        node.start()
    for node in nodes:
        workload.replay_s(node, 0)
    elapsed_s = time.perf_counter() - start
    row("Restart after SIGKILL, until the first key replays", f"{elapsed_s:.1f} s")
    report_rss(workload.cluster, "restarting")


def replay_samples(workload: Workload, operations: int) -> None:
    progress("replaying sampled keys")
    nodes = workload.cluster.nodes
    numbers = sorted({operations * sample // SAMPLES for sample in range(SAMPLES)})
    times_ms = [1000 * workload.replay_s(nodes[i % len(nodes)], number) for i, number in enumerate(numbers)]
    result = f"{statistics.median(times_ms):.1f} ms / {max(times_ms):.1f} ms"
    row(f"Replay of {len(numbers):,} keys, p50 / maximum", result)


def back_up(cluster: Cluster) -> None:
    progress("taking a backup")
    for node in cluster.nodes:
        # Resets the peak RSS to the current RSS.
        Path(f"/proc/{node.process.pid}/clear_refs").write_text("5")
    file = cluster.directory / "backup"
    start, rss_mib = time.perf_counter(), 0.0
    cli = Process([cluster.binaries.ringfence, "cluster", "backup", file], file, cluster.cli_env())
    try:
        while cli.running:
            rss_mib = max(rss_mib, peak_rss_mib(cli))
            time.sleep(POLL_S)
    finally:
        cli.kill()
    if cli.wait():
        raise BenchmarkError(f"the backup failed: {cli.stderr}")
    row(f"Backup of {file.stat().st_size / MIB:,.0f} MiB", f"{time.perf_counter() - start:.1f} s")
    report_rss(cluster, "backing up")
    row("Peak RSS of the CLI, backing up", f"{rss_mib:,.0f} MiB")


def benchmark(operations: int, nodes: int, clients: int, backup: bool) -> None:
    binaries = Binaries.from_environment()
    cores = len(os.sched_getaffinity(0))
    print(f"`{binaries.ringfence}`, {cores} cores, {nodes}-node cluster, {clients} clients")
    with ExitStack() as cleanup:
        directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="ringfence-bench-")))
        cluster = cleanup.enter_context(closing(Cluster(directory, binaries, nodes))).start()
        progress(f"data and logs are in {directory} until the run ends")
        workload = Workload(cluster, clients)
        parts = fill(workload, operations)
        heading("Measure", "Result")
        report_fill(cluster, parts)
        restart(workload)
        replay_samples(workload, operations)
        if backup:
            back_up(cluster)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--operations", type=int, default=10_000_000, help="Total count. Default: 10000000.")
    parser.add_argument("--nodes", type=int, choices=(1, 3), default=1, help="Cluster size. Default: 1.")
    parser.add_argument("--clients", type=int, default=256, help="Number of connections. Default: 256.")
    parser.add_argument("--backup", action="store_true", help="Also measure a backup.")
    args = parser.parse_args()
    if args.operations < PARTS or args.clients < 1:
        parser.error(f"--operations must be at least {PARTS}, and --clients at least 1")
    # The servers have their own process groups, so only unwinding stops them.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        benchmark(args.operations, args.nodes, args.clients, args.backup)
    except BenchmarkError as error:
        raise SystemExit(f"benchmark failed: {error}") from None


if __name__ == "__main__":
    main()
