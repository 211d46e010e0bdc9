"""Compare gateway requests with direct ones and with lease cycles, on a three-node loopback cluster."""

import argparse
import asyncio
import itertools
import json
import os
import re
import signal
import ssl
import statistics
import tempfile
import time
import uuid
from collections.abc import Awaitable, Callable, Iterable
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import urlsplit

from harness import Api, Binaries
from harness.gateway import Gateway

from .gateway_site import CLIENTS, MODES, ROUND_TRIP_MS, Site, Upstreams

MIB = 1 << 20
TIMEOUT_S = 30
CONTENT_LENGTH = re.compile(rb"(?i)\r\ncontent-length: *(\d+)")


class BenchmarkError(Exception):
    """An unexpected event that invalidates the run."""


@dataclass
class Client:
    """One keep-alive connection. A general HTTP library would take too much CPU time from the servers."""

    number: int
    token: str
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    async def request(self, method: str, path: str, status: int, body: str = "", keyed: bool = True) -> bytes:
        key = f'Idempotency-Key: "{uuid.uuid4()}"\r\n' if keyed else ""
        self.writer.write(
            f"{method} {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: Bearer {self.token}\r\n{key}"
            f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()
        )
        head = await self.reader.readuntil(b"\r\n\r\n")
        length = CONTENT_LENGTH.search(head)
        content = await self.reader.readexactly(int(length[1])) if length else b""
        if int(head[9:12]) != status or not length:
            raise BenchmarkError(f"{method} {path}: expected {status} with a length, got {head + content!r}")
        return content

    async def cycle(self) -> None:
        body = f'{{"write_set":[{{"scope":"cycles/{self.number}","mode":"exclusive"}}],"ttl_ms":60000}}'
        lease = json.loads(await self.request("POST", "/v1/leases", 201, body))
        await self.request("DELETE", f"/v1/leases/{lease['id']}", 200)


Step = Callable[[Client], Awaitable[object]]


def writer(upstream: str) -> Step:
    """Each write has a new body. In transparent mode it has no key, like that of an unchanged client."""
    numbers, keyed = itertools.count(), not upstream.endswith("transparent")
    return lambda client: client.request(
        "POST", f"/{upstream}/items/{client.number}", 200, f'{{"title":"write {next(numbers)}"}}', keyed
    )


def reader(upstream: str) -> Step:
    return lambda client: client.request("GET", f"/{upstream}/items/{client.number}", 200, keyed=False)


@dataclass(frozen=True)
class Round:
    latencies_s: list[float]
    elapsed_s: float
    client_cpu_s: float

    @property
    def p50_s(self) -> float:
        return statistics.median(self.latencies_s)

    @property
    def rate(self) -> float:
        return len(self.latencies_s) / self.elapsed_s


@dataclass
class Load:
    """A closed loop with one client per run. `share` is its weight in the measured time."""

    name: str
    url: str
    step: Step
    runs: list[Api]
    share: float
    tls: ssl.SSLContext | None = None
    rounds: list[Round] = field(default_factory=list)

    async def measure(self, duration_s: float) -> Round:
        latencies_s = []

        async def repeat(client: Client, deadline: float) -> None:
            while True:
                sent = time.perf_counter()
                await self.step(client)
                received = time.perf_counter()
                latencies_s.append(received - sent)
                if received >= deadline:
                    return

        with ExitStack() as cleanup:
            clients = []
            for number, run in enumerate(self.runs):
                streams = await asyncio.open_connection("127.0.0.1", urlsplit(self.url).port, ssl=self.tls)
                cleanup.callback(streams[1].close)
                clients.append(Client(number, run.token, *streams))
            start, cpu_start = time.perf_counter(), time.process_time()
            async with asyncio.timeout(duration_s + TIMEOUT_S):
                await asyncio.gather(*(repeat(client, start + duration_s) for client in clients))
            return Round(latencies_s, time.perf_counter() - start, time.process_time() - cpu_start)

    @property
    def p50_ms(self) -> float:
        return 1000 * statistics.median(itertools.chain(*(each.latencies_s for each in self.rounds)))

    @property
    def elapsed_s(self) -> float:
        return sum(each.elapsed_s for each in self.rounds)

    @property
    def rate(self) -> float:
        return sum(len(each.latencies_s) for each in self.rounds) / self.elapsed_s

    @property
    def client_cpu(self) -> float:
        return sum(each.client_cpu_s for each in self.rounds) / self.elapsed_s


def stream(gateway: Gateway, run: Api, size: int) -> tuple[float, float]:
    """Read the large file. Return the gateway's peak RSS since its start in MiB, and the rate in MiB/s."""
    start = time.perf_counter()
    with gateway.client.stream("GET", f"{gateway.url}/explicit/large", headers=run.headers) as response:
        if response.status_code != 200:
            raise BenchmarkError(f"the read returned {response.status_code}: {response.read()!r}")
        received = sum(map(len, response.iter_raw()))
    elapsed_s = time.perf_counter() - start
    if received != size:
        raise BenchmarkError(f"the read returned {received} of {size} bytes")
    status = Path(f"/proc/{gateway.process.pid}/status").read_text()
    return int(status.split("VmHWM:")[1].split()[0]) / 1024, size / MIB / elapsed_s


def interleave(loads: list[Load], seconds: float, rounds: int) -> None:
    """Warm up, then alternate the order of the loads, so that drift affects them alike."""
    unit_s = seconds / sum(load.share for load in loads) / rounds
    for load in loads:
        asyncio.run(load.measure(unit_s * load.share / 2))
    for number in range(rounds):
        for load in reversed(loads) if number % 2 else loads:
            load.rounds.append(asyncio.run(load.measure(unit_s * load.share)))


def row(*cells: object) -> None:
    print("|", " | ".join(map(str, cells)), "|")


def heading(*cells: str) -> None:
    print()
    row(*cells)
    row(*["---"] * len(cells))


def direct_loads(upstreams: Upstreams, runs: list[Api]) -> dict[str, Load]:
    one, tls = runs[:1], upstreams.tls()
    return {
        "write": Load("Write, direct", upstreams.near, writer("api"), one, 0.2),
        "nginx": Load("Write through nginx", upstreams.proxy, writer("api"), one, 0.2),
        "distant write": Load("Distant write, direct", upstreams.distant, writer("api"), one, 1, tls),
        "distant read": Load("Distant read, direct", upstreams.distant, reader("api"), one, 1, tls),
    }


def site_loads(site: Site) -> dict[str, Load]:
    url, one = site.gateway.url, site.runs[:1]
    loads = {"cycle": Load("Lease cycle", site.leader.url, Client.cycle, one, 1)}
    for mode in MODES:
        loads[f"{mode} write"] = Load(f"Write, {mode}", url, writer(mode), one, 1)
        for kind, step in (("write", writer), ("read", reader)):
            loads[f"{mode} distant {kind}"] = Load(
                f"Distant {kind}, {mode}", url, step(f"distant-{mode}"), one, 1
            )
    # The cycles run between the two loads that are compared with them.
    first, last = (Load(f"Write, {mode}", url, writer(mode), site.runs, 4) for mode in MODES)
    cycles = Load("Lease cycle", site.leader.url, Client.cycle, site.runs, 4)
    return loads | {f"{MODES[0]} writes": first, "cycles": cycles, f"{MODES[1]} writes": last}


def report_loads(loads: Iterable[Load]) -> None:
    heading("Load", "Clients", "p50", "Rate", "Range of rounds", "Client CPU (of one core)")
    for load in loads:
        rates = [each.rate for each in load.rounds]
        figures = f"{load.p50_ms:.3f} ms", f"{load.rate:,.0f}/s", f"{min(rates):,.0f} to {max(rates):,.0f}/s"
        row(load.name, len(load.runs), *figures, f"{load.client_cpu:.0%}")


def median_and_range(values: list[float]) -> str:
    return f"{statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f})"


def ratio_row(name: str, ratio: Callable[..., float], loads: list[Load]) -> None:
    """Each ratio is computed within a round."""
    row(name, median_and_range(list(map(ratio, *(load.rounds for load in loads)))))


def report_ratios(direct: dict[str, Load], own: dict[str, Load]) -> None:
    def added(write: Round, base: Round, cycle: Round) -> float:
        return (write.p50_s - base.p50_s) / cycle.p50_s

    heading("Measure", "Median (range of rounds)")
    for mode in MODES:
        loads = [own[f"{mode} write"], direct["write"], own["cycle"]]
        ratio_row(f"p50 added to a write / lease cycle, {mode}", added, loads)
        name, loads = (
            f"Writes / lease cycles, {CLIENTS} clients, {mode}",
            [own[f"{mode} writes"], own["cycles"]],
        )
        ratio_row(name, lambda writes, cycles: writes.rate / cycles.rate, loads)
        for kind in ("write", "read"):
            name = f"p50 of a {kind} {ROUND_TRIP_MS} ms away / direct, {mode}"
            loads = [own[f"{mode} distant {kind}"], direct[f"distant {kind}"]]
            ratio_row(name, lambda through, base: through.p50_s / base.p50_s, loads)


def benchmark(builds: list[Binaries], seconds: float, rounds: int, read_mib: int) -> None:
    with ExitStack() as cleanup:
        directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="ringfence-bench-")))
        with (directory / "large").open("wb") as file:
            file.truncate(read_mib * MIB)
        upstreams = Upstreams.start(directory, cleanup)
        sites = [
            Site.start(directory / str(at), build, upstreams.config(), cleanup)
            for at, build in enumerate(builds)
        ]
        # The read comes first, so that the peak RSS does not include the writes.
        rss_mib, read_rate = stream(sites[0].gateway, sites[0].runs[0], read_mib * MIB)
        direct, own = direct_loads(upstreams, sites[0].runs), [site_loads(site) for site in sites]
        paired = [loads[name] for name in own[0] for loads in own]
        interleave([*direct.values(), *paired], seconds, rounds)
        if any(site.cluster.leader() is not site.leader for site in sites):
            raise BenchmarkError("the leader changed during the run; retry on an idle machine")
    print(f"{len(os.sched_getaffinity(0))} cores, {seconds:g} s in {rounds} rounds")
    report_loads(direct.values())
    print(f"\nThe gateway's peak RSS was {rss_mib:.1f} MiB,", end=" ")
    print(f"reading {read_mib:,} MiB at {read_rate:,.0f} MiB/s.")
    for build, loads in zip(builds, own, strict=True):
        print(f"\n`{build.ringfence}`")
        report_loads(loads.values())
        report_ratios(direct, loads)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=150, help="Total time of all loads. Default: 150.")
    parser.add_argument("--rounds", type=int, default=5, help="Number of rounds. Default: 5.")
    parser.add_argument("--read-mib", type=int, default=1024, help="Size of the read in MiB. Default: 1024.")
    parser.add_argument("--against", type=Path, help="The directory of another build to measure as well.")
    args = parser.parse_args()
    if min(args.seconds, args.rounds, args.read_mib) <= 0:
        parser.error("--seconds, --rounds and --read-mib must be positive")
    builds = [Binaries.from_environment(), *([Binaries(args.against)] if args.against else [])]
    # The servers have their own process groups, so only unwinding stops them.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        benchmark(builds, args.seconds, args.rounds, args.read_mib)
    except BenchmarkError as error:
        raise SystemExit(f"benchmark failed: {error}") from None


if __name__ == "__main__":
    main()
