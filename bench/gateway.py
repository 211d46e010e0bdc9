"""Compare gateway writes with a plain proxy and with lease cycles, on a three-node loopback cluster."""

import argparse
import asyncio
import itertools
import json
import os
import re
import signal
import statistics
import tempfile
import time
import uuid
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import urlsplit

from guard.proxies import nginx
from harness import Api, Binaries, Cluster
from harness.gateway import Gateway

MIB = 1 << 20
CLIENTS = 64
TIMEOUT_S = 30
MAX_ADDED_CYCLES = 2
MIN_RATE_RATIO = 0.4
MAX_RSS_MIB = 100

# By default, nginx closes a connection after 1,000 requests.
KEEP_ALIVE = "keepalive_requests 1000000000;"
CONTENT_LENGTH = re.compile(rb"(?i)\r\ncontent-length: *(\d+)")
GATEWAY_CONFIG = """
[upstreams.api]
url = "%s/api"
auth = { type = "bearer", secret_file = "secret" }
routes = [
    { method = "POST", path = "/items/{item}", resource = "items/{item}", action = "write" },
    { method = "GET", path = "/large", resource = "files/large" },
]
"""


class BenchmarkError(Exception):
    """An unexpected event that invalidates the run."""


@dataclass
class Client:
    """One keep-alive connection. A general HTTP library would take too much CPU time from the servers."""

    number: int
    token: str
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    async def request(self, method: str, path: str, status: int, body: str = "") -> bytes:
        self.writer.write(
            f"{method} {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: Bearer {self.token}\r\n"
            f'Idempotency-Key: "{uuid.uuid4()}"\r\nContent-Type: application/json\r\n'
            f"Content-Length: {len(body)}\r\n\r\n{body}".encode()
        )
        head = await self.reader.readuntil(b"\r\n\r\n")
        length = CONTENT_LENGTH.search(head)
        content = await self.reader.readexactly(int(length[1])) if length else b""
        if int(head[9:12]) != status or not length:
            raise BenchmarkError(f"{method} {path}: expected {status} with a length, got {head + content!r}")
        return content

    async def write(self) -> None:
        await self.request("POST", f"/api/items/{self.number}", 201, '{"title":"benchmark"}')

    async def cycle(self) -> None:
        body = f'{{"write_set":[{{"scope":"cycles/{self.number}","mode":"exclusive"}}],"ttl_ms":60000}}'
        lease = json.loads(await self.request("POST", "/v1/leases", 201, body))
        await self.request("DELETE", f"/v1/leases/{lease['id']}", 200)


@dataclass(frozen=True)
class Round:
    latencies_s: list[float]
    elapsed_s: float
    client_cpu_s: float


@dataclass
class Load:
    """A closed loop with one client per run. `share` is its fraction of the measured time."""

    name: str
    url: str
    step: Callable[[Client], Awaitable[None]]
    runs: list[Api]
    share: float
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
                reader, writer = await asyncio.open_connection("127.0.0.1", urlsplit(self.url).port)
                cleanup.callback(writer.close)
                clients.append(Client(number, run.token, reader, writer))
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


@contextmanager
def upstream_and_proxy(large_file: Path) -> Iterator[tuple[str, str]]:
    """Run two nginx processes and yield their URLs."""
    routes = f"""{KEEP_ALIVE}
        location /api/items/ {{ default_type application/json; return 201 '{{"id":1}}'; }}
        location = /api/large {{ sendfile on; alias "{large_file}"; }}"""
    with nginx(routes) as upstream:
        # Connection reuse needs an `upstream` block, so this closes the `server` block and opens one.
        forward = f"""{KEEP_ALIVE}
            location / {{ proxy_pass http://pool; proxy_http_version 1.1; proxy_set_header Connection ""; }}
            }} upstream pool {{ server {urlsplit(upstream).netloc}; keepalive {CLIENTS}; {KEEP_ALIVE}"""
        with nginx(forward) as proxy:
            yield upstream, proxy


def stream(gateway: Gateway, run: Api, size: int) -> tuple[float, float]:
    """Read the large file. Return the gateway's peak RSS since its start in MiB, and the rate in MiB/s."""
    start = time.perf_counter()
    with gateway.client.stream("GET", f"{gateway.url}/api/large", headers=run.headers) as response:
        if response.status_code != 200:
            raise BenchmarkError(f"the read returned {response.status_code}: {response.read()!r}")
        received = sum(map(len, response.iter_raw()))
    elapsed_s = time.perf_counter() - start
    if received != size:
        raise BenchmarkError(f"the read returned {received} of {size} bytes")
    status = Path(f"/proc/{gateway.process.pid}/status").read_text()
    return int(status.split("VmHWM:")[1].split()[0]) / 1024, size / MIB / elapsed_s


def interleave(loads: list[Load], runs: list[Api], seconds: float, rounds: int) -> None:
    """Warm up, then alternate the order of the loads, so that drift affects them alike."""
    leases = [run.acquire(f"items/{number}") for number, run in enumerate(runs)]
    for load in loads:
        asyncio.run(load.measure(seconds * load.share / rounds / 4))
    for number in range(rounds):
        for run, lease in zip(runs, leases, strict=True):
            run.call("POST", f"/v1/leases/{lease['id']}/renew", {})
        for load in reversed(loads) if number % 2 else loads:
            load.rounds.append(asyncio.run(load.measure(seconds * load.share / rounds)))


def row(*cells: object) -> None:
    print("|", " | ".join(map(str, cells)), "|")


def heading(*cells: str) -> None:
    print()
    row(*cells)
    row(*["---"] * len(cells))


def report(loads: list[Load], read_mib: int, rss_mib: float, read_rate: float) -> None:
    heading("Load", "Clients", "p50", "Rate", "Range of rounds", "Client CPU (of one core)")
    for load in loads:
        rates = [len(each.latencies_s) / each.elapsed_s for each in load.rounds]
        figures = f"{load.p50_ms:.3f} ms", f"{load.rate:,.0f}/s", f"{min(rates):,.0f} to {max(rates):,.0f}/s"
        row(load.name, len(load.runs), *figures, f"{load.client_cpu:.0%}")

    def goal(name: str, result: str, target: str, met: bool) -> None:
        row(name, result, target, "Yes" if met else "No")

    direct, proxied, write, cycle, writes, cycles = loads
    heading("Measure", "Result", "Goal", "Met")
    row("p50 added by nginx / lease cycle", f"{(proxied.p50_ms - direct.p50_ms) / cycle.p50_ms:.2f}", "", "")
    added = (write.p50_ms - direct.p50_ms) / cycle.p50_ms
    name = "p50 added by the gateway / lease cycle"
    goal(name, f"{added:.2f}", f"At most {MAX_ADDED_CYCLES}", added <= MAX_ADDED_CYCLES)
    ratio = writes.rate / cycles.rate
    name = f"Gateway writes / lease cycles, {CLIENTS} clients"
    goal(name, f"{ratio:.2f}", f"At least {MIN_RATE_RATIO}", ratio >= MIN_RATE_RATIO)
    name = f"Gateway peak RSS, reading {read_mib:,} MiB at {read_rate:,.0f} MiB/s"
    goal(name, f"{rss_mib:.1f} MiB", f"Under {MAX_RSS_MIB} MiB", rss_mib < MAX_RSS_MIB)


def benchmark(seconds: float, rounds: int, read_mib: int) -> None:
    binaries = Binaries.from_environment()
    with ExitStack() as cleanup:
        directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="ringfence-bench-")))
        with (directory / "large").open("wb") as file:
            file.truncate(read_mib * MIB)
        upstream, proxy = cleanup.enter_context(upstream_and_proxy(directory / "large"))
        cluster = cleanup.enter_context(closing(Cluster(directory / "cluster", binaries))).start()
        leader = cluster.leader()
        gateway = Gateway(directory / "gateway", cluster, GATEWAY_CONFIG % upstream, {"secret": "s3cr3t" * 6})
        # Like the lease cycles, the gateway uses the leader, so neither pays for forwarding.
        gateway.env["RINGFENCE_URL"] = leader.url
        cleanup.callback(gateway.kill)
        gateway.start()
        runs = [cluster.run() for _ in range(CLIENTS)]
        loads = [
            Load("Write, direct", upstream, Client.write, runs[:1], 0.025),
            Load("Write through nginx", proxy, Client.write, runs[:1], 0.025),
            Load("Write through the gateway", gateway.url, Client.write, runs[:1], 0.125),
            Load("Lease cycle", leader.url, Client.cycle, runs[:1], 0.125),
            Load("Write through the gateway", gateway.url, Client.write, runs, 0.35),
            Load("Lease cycle", leader.url, Client.cycle, runs, 0.35),
        ]
        # The read comes first, so that the peak RSS does not include the writes.
        rss_mib, read_rate = stream(gateway, runs[0], read_mib * MIB)
        interleave(loads, runs, seconds, rounds)
        if cluster.leader() is not leader:
            raise BenchmarkError("the leader changed during the run; retry on an idle machine")
    print(f"`{binaries.ringfence}`, {len(os.sched_getaffinity(0))} cores, {seconds:g} s in {rounds} rounds")
    report(loads, read_mib, rss_mib, read_rate)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=40, help="Total time of all loads. Default: 40.")
    parser.add_argument("--rounds", type=int, default=6, help="Number of rounds. Default: 6.")
    parser.add_argument("--read-mib", type=int, default=1024, help="Size of the read in MiB. Default: 1024.")
    args = parser.parse_args()
    if min(args.seconds, args.rounds, args.read_mib) <= 0:
        parser.error("--seconds, --rounds and --read-mib must be positive")
    # The servers have their own process groups, so only unwinding stops them.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        benchmark(args.seconds, args.rounds, args.read_mib)
    except BenchmarkError as error:
        raise SystemExit(f"benchmark failed: {error}") from None


if __name__ == "__main__":
    main()
