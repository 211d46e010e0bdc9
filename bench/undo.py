"""Measure what recording adds to a write of S3, and the time and memory of `run undo`, on three nodes."""

import argparse
import asyncio
import hashlib
import itertools
import json
import os
import signal
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from email.utils import formatdate
from pathlib import Path
from urllib.parse import urlsplit

from approvals.rules.tenant import Run, Tenant
from harness import Binaries, Cluster, Process
from harness.gateway import Gateway, MockUpstream, Received, Reply

from .gateway import BenchmarkError, Client, Load, Step, heading, interleave, row
from .s3 import OBJECT_BYTES, put

# `run undo` writes as many objects at a time.
CONCURRENCY = 16
ORIGINAL = b"x" * OBJECT_BYTES
UPSTREAM = """
[upstreams.{name}]
preset = "s3"
url = "{url}"
unseen_changes = "reject"
{options}

[upstreams.{name}.auth]
type = "aws_sigv4"
region = "us-east-1"
service = "s3"
access_key_id_file = "key-id"
secret_file = "secret"
"""
FILES = {"key-id": "benchmark", "secret": "s3cr3t" * 6}


class Store:
    """Unversioned buckets in memory, in which every key starts with the content ORIGINAL."""

    def __init__(self) -> None:
        self.written: dict[str, bytes] = {}

    def respond(self, request: Received) -> Reply:
        etag = self._etag(request.path)
        if request.headers.get("if-match", etag) != etag or request.headers.get("if-none-match") == "*":
            return Reply(412)
        if request.method == "PUT":
            self.written[request.path] = request.body
            return Reply(200, headers={"ETag": self._etag(request.path)})
        headers = {"ETag": etag, "Date": formatdate(usegmt=True), "Content-Type": "application/json"}
        return Reply(200, self.written.get(request.path, ORIGINAL), headers)

    def _etag(self, path: str) -> str:
        return f'"{hashlib.md5(self.written.get(path, ORIGINAL)).hexdigest()}"'


class Site:
    """One build, with the upstream `plain` and, with `records`, the upstream `recorded`."""

    def __init__(self, binaries: Binaries, cleanup: ExitStack, records: bool = True) -> None:
        self.directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="ringfence-bench-")))
        self.store, self.upstream = Store(), cleanup.enter_context(closing(MockUpstream()))
        self.upstream.default = self.store.respond
        cluster = cleanup.enter_context(closing(Cluster(self.directory / "cluster", binaries))).start()
        self.tenant, leader = Tenant(cluster), cluster.leader().url

        config = UPSTREAM.format(name="plain", url=self.upstream.url, options="")
        if records:
            options = "record_earlier_states = true"
            config += UPSTREAM.format(name="recorded", url=self.upstream.url, options=options)
        self.gateway = Gateway(self.directory / "gateway", cluster, config, FILES, self.tenant.name)
        self.gateway.env["RINGFENCE_URL"] = leader
        cleanup.callback(self.gateway.kill)
        self.gateway.start()

        (self.directory / "profile.json").write_text(json.dumps({"urls": [leader]}))
        for role in ("orchestrator", "approver", "auditor"):
            (self.directory / f"{role}.token").write_text(getattr(self.tenant, role).token)


def replacer(bucket: str, reads_first: bool) -> Step:
    numbers = itertools.count()

    async def replace(client: Client) -> None:
        path = f"{bucket}/{next(numbers)}"
        if reads_first:
            await client.request("GET", path, 200, keyed=False)
        await put(client, path)

    return replace


def measure_writes(variants: dict[str, tuple[Site, str]], seconds: float, rounds: int) -> None:
    loads: dict[str, tuple[Site, Load]] = {}
    for workload, reads_first in (("Write", False), ("Read and write", True)):
        for name, (site, upstream) in variants.items():
            bucket = f"/load-{len(loads)}"
            step, runs = replacer(f"/{upstream}{bucket}", reads_first), [Run(site.tenant).api]
            loads[bucket] = site, Load(f"{workload}, {name}", site.gateway.url, step, runs, 1)
    interleave([load for _, load in loads.values()], seconds, rounds)

    heading("One client", "p50", "GETs per write", "HEADs per write", "All upstream requests per write")
    for bucket, (site, load) in loads.items():
        methods = Counter(it.method for it in site.upstream.requests if it.path.startswith(f"{bucket}/"))
        counts = methods["GET"], methods["HEAD"], methods.total()
        row(load.name, f"{load.p50_ms:.3f} ms", *(f"{count / methods['PUT']:.2f}" for count in counts))


async def write_all(site: Site, run: Run, paths: Iterator[str]) -> None:
    async def work(number: int) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", urlsplit(site.gateway.url).port)
        with closing(writer):
            for path in paths:
                await put(Client(number, run.api.token, reader, writer), path)

    await asyncio.gather(*map(work, range(CONCURRENCY)))


def peak_mib(process: Process) -> float:
    """Return the peak RSS of a process, or 0 once it has exited."""
    with suppress(OSError, IndexError):
        return int(Path(f"/proc/{process.pid}/status").read_text().split("VmHWM:")[1].split()[0]) / 1024
    return 0


@dataclass(frozen=True)
class Undo:
    write_s: float
    undo_s: float
    cli_mib: float
    gateway_mib: float


def measure_undo(site: Site, count: int, cleanup: ExitStack) -> Undo:
    run, start = Run(site.tenant), time.perf_counter()
    asyncio.run(write_all(site, run, (f"/recorded/undone/{number}" for number in range(count))))
    write_s = time.perf_counter() - start
    site.tenant.orchestrator.call("POST", f"/v1/runs/{run.id}/end", {"reason": "done"})

    # The peak of a new process is that of the undo alone.
    site.gateway.process.stop()
    site.gateway.start()
    env = {"RINGFENCE_DIR": str(site.directory), "RINGFENCE_GATEWAY_URL": site.gateway.url}
    start, cli_mib = time.perf_counter(), 0.0
    command = [site.gateway.binaries.ringfence, "run", "undo", run.id, "--apply"]
    cli = Process(command, site.directory / "undo", env)
    cleanup.callback(cli.kill)
    # The peak that `wait4` reports would include the memory of this process before the child's `exec`.
    while cli.running:
        time.sleep(0.01)
        cli_mib = max(cli_mib, peak_mib(cli))
    undo_s = time.perf_counter() - start

    restored = list(site.store.written.values()).count(ORIGINAL)
    if cli.wait() != 0 or restored != count:
        raise BenchmarkError(f"{restored} of {count} objects are back: {cli.stdout[-1000:]}{cli.stderr}")
    return Undo(write_s, undo_s, cli_mib, peak_mib(site.gateway.process))


def report_undos(undos: dict[int, Undo]) -> None:
    at_once = f"{CONCURRENCY} at a time"
    times = f"Writing with recording, {at_once}", f"Planning and undoing, {at_once}", "Undoing / writing"
    heading("Objects", *times, "Peak RSS of the CLI", "Peak RSS of the gateway")
    for count, it in undos.items():
        figures = f"{it.write_s:.2f} s", f"{it.undo_s:.2f} s", f"{it.undo_s / it.write_s:.2f}"
        row(f"{count:,}", *figures, f"{it.cli_mib:.1f} MiB", f"{it.gateway_mib:.1f} MiB")
    few, many = undos.values()
    growth = many.cli_mib / few.cli_mib, many.gateway_mib / few.gateway_mib
    row("Ratio", "", "", "", *(f"{ratio:.2f}" for ratio in growth))


def benchmark(objects: int, seconds: float, rounds: int, against: Path | None) -> None:
    binaries = Binaries.from_environment()
    print(f"{len(os.sched_getaffinity(0))} cores, objects of {OBJECT_BYTES} bytes in a mock on loopback")
    with ExitStack() as cleanup:
        site = Site(binaries, cleanup)
        variants = {"without recording": (site, "plain"), "with recording": (site, "recorded")}
        if against:
            variants["other build"] = Site(Binaries(against), cleanup, records=False), "plain"
        measure_writes(variants, seconds, rounds)

    undos = {}
    for count in (objects // 10, objects):
        with ExitStack() as cleanup:
            undos[count] = measure_undo(Site(binaries, cleanup), count, cleanup)
    report_undos(undos)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--objects", type=int, default=10_000, help="The larger undo. Default: 10,000.")
    parser.add_argument("--seconds", type=float, default=12, help="Total time of all loads. Default: 12.")
    parser.add_argument("--rounds", type=int, default=5, help="Number of rounds. Default: 5.")
    parser.add_argument("--against", type=Path, metavar="BIN_DIR", help="Another build, without recording.")
    args = parser.parse_args()
    if min(args.seconds, args.rounds) <= 0 or args.objects < 10:
        parser.error("--seconds and --rounds must be positive, and --objects at least 10")
    # The servers have their own process groups, so only unwinding stops them.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        benchmark(args.objects, args.seconds, args.rounds, args.against)
    except BenchmarkError as error:
        raise SystemExit(f"benchmark failed: {error}") from None


if __name__ == "__main__":
    main()
