"""Compare the time that the gateway adds to an MCP write and to an HTTP write, on three loopback nodes."""

import argparse
import asyncio
import itertools
import json
import os
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    ExitStack,
    asynccontextmanager,
    closing,
    nullcontext,
)
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from harness import REPOSITORY, Binaries, Cluster, wait_until
from harness.gateway import Gateway
from harness.process import Process

from .gateway import CONTENT_LENGTH, TIMEOUT_S, BenchmarkError, heading, median_and_range, row

FILESYSTEM_SERVER = REPOSITORY / "target/tools/mcp/node_modules/.bin/mcp-server-filesystem"
MINIMAL_SERVER = [sys.executable, "-m", "bench.mcp_upstream"]
PYTHON_PATH = f"{REPOSITORY}:{REPOSITORY / 'tests/e2e'}"
PROTOCOL_VERSION = "2025-11-25"
CONTENT_BYTES = 1024
GATEWAY_CONFIG = """
[upstreams.plain]
mode = "transparent"
url = "%(url)s"
auth = { type = "bearer", secret_file = "secret" }
routes = [{ method = "PUT", path = "/note", resource = "plain/all", action = "write_file" }]

[upstreams.remote]
mcp.url = "%(url)s/mcp"
auth = { type = "bearer", secret_file = "secret" }
tools.write_file.resource = "remote/all"

[upstreams.piped]
mcp.command = %(minimal)s
mcp.env.PYTHONPATH = %(python_path)s
tools.write_file.resource = "piped/all"

[upstreams.files]
mcp.command = %(command)s
tools.write_file.resource = "files/all"
"""

# Sends one message, and returns the response.
Exchange = Callable[[bytes], Awaitable[bytes]]
# Every write has new content, so that the gateway takes none for a retry.
numbers = itertools.count(1)


def message(method: str, **members: Any) -> bytes:
    return json.dumps({"jsonrpc": "2.0", "method": method, **members}).encode()


@asynccontextmanager
async def over_http(method: str, url: str, token: str) -> AsyncIterator[Exchange]:
    """Open one keep-alive connection. Neither MCP endpoint has sessions, so none needs a handshake."""
    address = urlsplit(url)
    reader, writer = await asyncio.open_connection(address.hostname, address.port)
    start = (
        f"{method} {address.path} HTTP/1.1\r\nHost: {address.netloc}\r\nAuthorization: Bearer {token}\r\n"
        "Accept: application/json, text/event-stream\r\nContent-Type: application/json\r\n"
    ).encode()

    async def exchange(body: bytes) -> bytes:
        writer.write(b"%bContent-Length: %d\r\n\r\n%b" % (start, len(body), body))
        head = await reader.readuntil(b"\r\n\r\n")
        length = CONTENT_LENGTH.search(head)
        content = await reader.readexactly(int(length[1])) if length else b""
        if int(head[9:12]) != 200 or not length:
            raise BenchmarkError(f"{method} {url}: expected 200 with a length, got {head + content!r}")
        return content

    with closing(writer):
        yield exchange


@asynccontextmanager
async def over_stdio(command: list[str], env: Mapping[str, str], log: Path) -> AsyncIterator[Exchange]:
    """Start a server, and do its handshake."""
    pipe, env = asyncio.subprocess.PIPE, {"PATH": os.environ["PATH"], **env}
    with log.open("wb") as stderr:
        process = await asyncio.create_subprocess_exec(
            *command, stdin=pipe, stdout=pipe, stderr=stderr, env=env
        )
    stdin, stdout = process.stdin, process.stdout
    assert stdin
    assert stdout

    async def exchange(line: bytes) -> bytes:
        stdin.write(line + b"\n")
        if not (response := await stdout.readline()):
            raise BenchmarkError(f"{command[0]} closed its output: {log.read_text()}")
        return response

    try:
        client = {"name": "bench", "version": "1"}
        params = {"protocolVersion": PROTOCOL_VERSION, "capabilities": {}, "clientInfo": client}
        await asyncio.wait_for(exchange(message("initialize", id=0, params=params)), TIMEOUT_S)
        stdin.write(message("notifications/initialized") + b"\n")
        yield exchange
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


@dataclass
class Load:
    """One way to write. With `has_file`, the server really writes the file, and each write is checked."""

    connect: Callable[[], AbstractAsyncContextManager[Exchange]]
    has_file: bool = False
    p50s_ms: list[float] = field(default_factory=list)

    async def measure(self, file: Path, writes: int) -> float:
        """Return the p50 of consecutive writes in ms. Only the exchange is timed."""
        latencies_s = []
        async with self.connect() as exchange:
            for number in itertools.islice(numbers, writes):
                content = str(number).zfill(CONTENT_BYTES)
                params = {"name": "write_file", "arguments": {"path": str(file), "content": content}}
                request = message("tools/call", id=number, params=params)
                async with asyncio.timeout(TIMEOUT_S):
                    sent = time.perf_counter()
                    response = await exchange(request)
                    latencies_s.append(time.perf_counter() - sent)
                reply = json.loads(response)
                if reply.get("id") != number or "result" not in reply or reply["result"].get("isError"):
                    raise BenchmarkError(f"write {number} returned {response!r}")
                if self.has_file and file.read_text() != content:
                    raise BenchmarkError(f"write {number} succeeded, but did not change {file}")
        return 1000 * statistics.median(latencies_s)


@dataclass(frozen=True)
class Comparison:
    name: str
    direct: Load
    relayed: Load

    @property
    def added_ms(self) -> list[float]:
        """The added time in each round."""
        return [
            relayed - direct
            for relayed, direct in zip(self.relayed.p50s_ms, self.direct.p50s_ms, strict=True)
        ]


async def interleave(loads: list[Load], file: Path, rounds: int, writes: int) -> None:
    """Warm up, then alternate the order of the loads, so that drift affects them alike."""
    for load in loads:
        await load.measure(file, writes)
    for number in range(rounds):
        for load in reversed(loads) if number % 2 else loads:
            load.p50s_ms.append(await load.measure(file, writes))


async def compare(
    gateway: Gateway, token: str, upstream: str, file: Path, rounds: int, writes: int
) -> list[Comparison]:
    """Run the loads. The first comparison is that of the HTTP write."""

    def http(method: str, url: str, *, has_file: bool = False) -> Load:
        return Load(lambda: over_http(method, url, token), has_file)

    async with AsyncExitStack() as cleanup:

        async def stdio(
            name: str, command: list[str], env: Mapping[str, str], *, has_file: bool = True
        ) -> Load:
            exchange = await cleanup.enter_async_context(
                over_stdio(command, env, gateway.directory / f"{name}.log")
            )
            return Load(lambda: nullcontext(exchange), has_file)

        plain = http("PUT", f"{upstream}/note"), http("PUT", f"{gateway.url}/plain/note")
        remote = http("POST", f"{upstream}/mcp"), http("POST", f"{gateway.url}/remote/mcp")
        minimal = await stdio(
            "minimal", [*MINIMAL_SERVER, "--stdio"], {"PYTHONPATH": PYTHON_PATH}, has_file=False
        )
        piped = minimal, http("POST", f"{gateway.url}/piped/mcp")
        direct = await stdio("direct", filesystem_command(file), {})
        endpoint = http("POST", f"{gateway.url}/files/mcp", has_file=True)
        command = [str(gateway.binaries.ringfence), "mcp", "--gateway", gateway.url, "--upstream", "files"]
        relay = await stdio("relay", command, {**gateway.env, "RINGFENCE_TOKEN": token})
        await interleave([*plain, *remote, *piped, direct, endpoint, relay], file, rounds, writes)
    return [
        Comparison("HTTP PUT", *plain),
        Comparison("MCP server on Streamable HTTP", *remote),
        Comparison("MCP server on standard I/O", *piped),
        Comparison("Filesystem server on standard I/O", direct, endpoint),
        Comparison("The same, through `ringfence mcp`", direct, relay),
    ]


def filesystem_command(file: Path) -> list[str]:
    return [str(FILESYSTEM_SERVER), str(file.parent)]


def report(comparisons: list[Comparison]) -> None:
    baseline, *_ = comparisons
    ratio_title = "Added / added to HTTP (range of rounds)"
    heading("Write", "Direct", "Through the gateway", "Added", ratio_title)
    for each in comparisons:
        times = (
            f"{statistics.median(ms):.2f} ms"
            for ms in (each.direct.p50s_ms, each.relayed.p50s_ms, each.added_ms)
        )
        ratios = [own / other for own, other in zip(each.added_ms, baseline.added_ms, strict=True)]
        row(each.name, *times, "" if each is baseline else median_and_range(ratios))


def benchmark(rounds: int, writes: int) -> None:
    binaries = Binaries.from_environment()
    with ExitStack() as cleanup:
        directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="ringfence-bench-")))
        file = directory / "files/note.txt"
        file.parent.mkdir()
        server = Process(MINIMAL_SERVER, directory / "upstream", {"PYTHONPATH": PYTHON_PATH})
        cleanup.callback(server.kill)
        upstream = wait_until("the upstream listens", lambda: server.stdout.strip())
        cluster = cleanup.enter_context(closing(Cluster(directory / "cluster", binaries))).start()
        leader = cluster.leader()
        config = GATEWAY_CONFIG % {
            "url": upstream,
            "command": json.dumps(filesystem_command(file)),
            "minimal": json.dumps([*MINIMAL_SERVER, "--stdio"]),
            "python_path": json.dumps(PYTHON_PATH),
        }
        gateway = Gateway(directory / "gateway", cluster, config, {"secret": "s3cr3t" * 6})
        # Forwarding to the leader would add the same time to every write, and bring the ratios closer to 1.
        gateway.env["RINGFENCE_URL"] = leader.url
        # Unlike a kill, a stop also ends the gateway's child.
        cleanup.callback(gateway.kill)
        cleanup.callback(gateway.start().process.stop)
        comparisons = asyncio.run(compare(gateway, cluster.run().token, upstream, file, rounds, writes))
        if cluster.leader() is not leader:
            raise BenchmarkError("the leader changed during the run; retry on an idle machine")
    cores = len(os.sched_getaffinity(0))
    print(f"`{binaries.ringfence}`, {cores} cores, p50 of {writes:,} writes, medians of {rounds} rounds")
    report(comparisons)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=10, help="Number of rounds. Default: 10.")
    parser.add_argument(
        "--writes", type=int, default=200, help="Writes of each kind in a round. Default: 200."
    )
    args = parser.parse_args()
    if min(args.rounds, args.writes) <= 0:
        parser.error("--rounds and --writes must be positive")
    # The servers have their own process groups, so only unwinding stops them.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        benchmark(args.rounds, args.writes)
    except BenchmarkError as error:
        raise SystemExit(f"benchmark failed: {error}") from None


if __name__ == "__main__":
    main()
