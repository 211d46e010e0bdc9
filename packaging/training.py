"""Run the loads from which profile-guided optimization learns. The compiler optimizes other code for size.

The loads run on a local cluster, and more briefly on one with TLS and an encrypted audit journal.
LLVM_PROFILE_FILE is passed on. It must be an absolute path with %p or %m, because many processes write it.
"""

import argparse
import asyncio
import base64
import json
import os
import random
import re
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import cycle
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

TIMEOUT_S = 120
TLS_SHARE = 0.25
LONG_TTL_MS = 600_000
PART_BYTES = 8 << 20
CONTENT_LENGTH = re.compile(rb"(?i)\r\ncontent-length: *(\d+)")
API_UPSTREAM = """
[upstreams.%(mode)s]
mode = "%(mode)s"
url = "%(url)s/api"
ca_file = "tls/ca/ca.pem"
auth = { type = "bearer", secret_file = "secret" }
routes = [
    { method = "POST", path = "/items/{item}", resource = "%(mode)s/{item}", action = "write" },
    { method = "GET", path = "/items/{item}", resource = "%(mode)s/{item}" },
]
"""
S3_UPSTREAM = """
[upstreams.files]
preset = "s3"
url = "%(url)s"
hosts = ["files.test"]
ca_file = "tls/ca/ca.pem"
[upstreams.files.auth]
type = "aws_sigv4"
region = "us-east-1"
service = "s3"
access_key_id_file = "key-id"
secret_file = "secret"
"""
# The command under `exec`. Like the AWS CLI, it transfers small objects whole, and large ones also in ranges.
TRANSFERS = """
import base64, http.client, os, sys, time, urllib.parse
proxy, deadline = urllib.parse.urlsplit(os.environ["HTTPS_PROXY"]), time.monotonic() + float(sys.argv[1])
user = base64.b64encode(f"{proxy.username}:{proxy.password}".encode()).decode()
connection = http.client.HTTPSConnection(proxy.hostname, proxy.port)
connection.set_tunnel("files.test", headers={"Proxy-Authorization": "Basic " + user})

def call(method, key, body=None, **headers):
    connection.request(method, "/bucket/" + key, body, headers)
    response = connection.getresponse()
    assert response.status in (200, 206), response.read()
    while response.read(1 << 20):
        pass
    assert not response.length, "the response is incomplete"
    return int(response.headers.get("Content-Length", 0))

while True:
    for _ in range(8):
        call("PUT", os.urandom(8).hex(), os.urandom(1024))
    size = call("GET", "large")
    call("GET", "large", Range=f"bytes={size // 2}-{size - 1}")
    if time.monotonic() > deadline:
        break
"""


class TrainingError(Exception):
    """A failure that makes the profile incomplete."""


def encode(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))


def unique() -> str:
    return os.urandom(16).hex()


async def read_message(reader: asyncio.StreamReader) -> tuple[bytes, bytes]:
    head = await reader.readuntil(b"\r\n\r\n")
    length = CONTENT_LENGTH.search(head)
    return head, await reader.readexactly(int(length[1])) if length else b""


@dataclass
class Client:
    """One connection with the Rust client's headers. An HTTP library would take the servers' CPU time."""

    host: str
    token: str
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    def send(self, method: str, path: str, body: str = "", key: str = "") -> None:
        self.writer.write(
            (
                f"{method} {path} HTTP/1.1\r\naccept: application/json, application/problem+json\r\n"
                f"authorization: Bearer {self.token}\r\n"
                + (body and "content-type: application/json\r\n")
                + (key and f'idempotency-key: "{key}"\r\n')
                + f"host: {self.host}\r\n"
                + (body and f"content-length: {len(body)}\r\n")
                + f"\r\n{body}"
            ).encode()
        )

    async def call(self, method: str, path: str, body: str = "", keyed: bool = False) -> bytes:
        key = unique() if keyed else ""
        while True:
            self.send(method, path, body, key)
            head, content = await read_message(self.reader)
            if head[9:10] == b"2":
                return content
            # A busy machine can cause an election.
            if head[9:12] != b"503" or b'"no_leader"' not in content:
                raise TrainingError(f"{method} {path} returned {head[9:12].decode()}: {content.decode()}")
            await asyncio.sleep(0.1)

    async def create(self, path: str, body: str, member: str = "id") -> Any:
        return json.loads(await self.call("POST", path, body, keyed=True))[member]


@dataclass
class Site:
    """A running cluster and its gateway. `tokens` has one token per role."""

    urls: list[str]
    tokens: dict[str, str]
    tls: ssl.SSLContext
    gateway: str = ""
    connections: ExitStack = field(default_factory=ExitStack)

    async def connect(self, url: str, token: str) -> Client:
        parts = urlsplit(url)
        tls = self.tls if parts.scheme == "https" else None
        reader, writer = await asyncio.open_connection(parts.hostname, parts.port, ssl=tls)
        self.connections.callback(writer.close)
        return Client(parts.netloc, token, reader, writer)

    async def agent(self, number: int) -> Client:
        """Return a new run's connection to one of the nodes."""
        client = await self.connect(self.urls[number % len(self.urls)], self.tokens["orchestrator"])
        client.token = await client.create("/v1/runs", '{"name":"training"}', "token")
        return client

    async def is_ready(self, url: str) -> bool:
        try:
            await (await self.connect(url, self.tokens["operator"])).call("GET", "/readyz")
        except (ConnectionRefusedError, TrainingError):
            return False
        return True

    async def prepare(self) -> None:
        """Create the role tokens, and put the leader first, which is the node that a single client uses."""
        with self.connections:
            for url in self.urls:
                while not await self.is_ready(url):
                    await asyncio.sleep(0.1)
            operator = await self.connect(self.urls[0], self.tokens["operator"])
            for role in ("orchestrator", "target", "gateway"):
                body = encode({"name": "training", "role": role, "tenant": "default"})
                self.tokens[role] = await operator.create("/v1/tokens", body, "secret")
            leader = json.loads(await operator.call("GET", "/v1/cluster"))["leader"] or 1
        self.urls.insert(0, self.urls.pop(leader - 1))

    def environment(self, role: str) -> dict[str, str]:
        cluster = {"RINGFENCE_URL": ",".join(self.urls), "RINGFENCE_TOKEN": self.tokens[role]}
        return cluster | ({"RINGFENCE_CA_FILE": "tls/ca/ca.pem"} if self.urls[0].startswith("https") else {})


# Each load prepares one client, and returns the step that the client repeats.
Step = Callable[[], Awaitable[object]]
Load = Callable[[Site, Client], Awaitable[Step]]


def new_resource() -> str:
    return f"training/own-{unique()[:12]}"


def lease_request(scope: str, ttl_ms: int = LONG_TTL_MS, **terms: int) -> str:
    entry = {"scope": scope, "mode": "exclusive", "actions": ["write"]}
    return encode({"write_set": [entry], "ttl_ms": ttl_ms, **terms})


async def lease_cycle(client: Client, request: str) -> None:
    await client.call("DELETE", f"/v1/leases/{await client.create('/v1/leases', request)}")


async def cycles(_: Site, client: Client) -> Step:
    return partial(lease_cycle, client, lease_request(new_resource(), 10_000))


async def handoffs(_: Site, client: Client) -> Step:
    return partial(lease_cycle, client, lease_request("training/shared", 10_000, wait_ms=60_000))


async def expiries(_: Site, client: Client) -> Step:
    return lambda: client.call("POST", "/v1/leases", lease_request(new_resource(), 1000), keyed=True)


async def renewals(_: Site, client: Client) -> Step:
    lease = await client.create("/v1/leases", lease_request(new_resource()))
    bodies = cycle(["{}", '{"grant":false}'])
    return lambda: client.call("POST", f"/v1/leases/{lease}/renew", next(bodies))


async def batch_renewals(_: Site, client: Client) -> Step:
    leases = [{"lease": await client.create("/v1/leases", lease_request(new_resource()))} for _ in range(16)]
    bodies = cycle(encode({"leases": leases, "grants": grants}) for grants in (False, False, False, True))

    async def renew() -> None:
        if b'"error":"' in (results := await client.call("POST", "/v1/leases/renew", next(bodies))):
            raise TrainingError(f"a batch renewal failed: {results.decode()}")

    return renew


async def reads(_: Site, client: Client) -> Step:
    resource = new_resource()
    lease = await client.create("/v1/leases", lease_request(resource))
    paths = cycle([f"/v1/resources/{resource}"] * 7 + [f"/v1/leases/{lease}"])
    return lambda: client.call("GET", next(paths))


async def verifications(site: Site, client: Client) -> Step:
    resource = new_resource()
    grant = await client.create("/v1/leases", lease_request(resource), "grant")
    client.token = site.tokens["target"]
    body = encode({"grant": grant, "resource": resource, "action": "write"})
    return partial(client.call, "POST", "/v1/verify", body)


async def operations(_: Site, client: Client) -> Step:
    resource = new_resource()
    lease = await client.create("/v1/leases", lease_request(resource))
    claim = encode({"resource": resource, "action": "write", "command": {"title": "item"}, "lease": lease})
    start = encode({"lease": lease})
    result = encode({"state": "succeeded", "result": {"status": 201, "reference": "item-1"}})

    async def operate() -> None:
        path = f"/v1/operations/{await client.create('/v1/operations', claim)}"
        await client.call("POST", f"{path}/start", start, keyed=True)
        await client.call("POST", f"{path}/complete", result, keyed=True)

    return operate


async def plans(site: Site, client: Client) -> Step:
    def job(number: int) -> object:
        entries = [{"scope": f"plans/{number % 90}/{entry}", "mode": "exclusive"} for entry in range(10)]
        return {"name": f"job-{number}", "write_set": entries}

    client.token = site.tokens["orchestrator"]
    return partial(client.call, "POST", "/v1/plan", encode({"jobs": [job(number) for number in range(100)]}))


async def followed_cycles(site: Site, client: Client) -> Step:
    """Lease cycles that a guard follows."""
    guard = await site.connect(site.urls[-1], site.tokens["target"])
    guard.send("GET", "/v1/fences")
    if (head := await guard.reader.readuntil(b"\r\n\r\n"))[9:12] != b"200":
        raise TrainingError(f"GET /v1/fences returned {head.decode()}")
    step = await cycles(site, client)
    return lambda: asyncio.gather(step(), guard.reader.read(1 << 20))


async def gateway_calls(mode: str, site: Site, client: Client) -> Step:
    item, is_explicit = unique(), mode == "explicit"
    if is_explicit:
        await client.create("/v1/leases", lease_request(f"{mode}/{item}"))
    gateway, path = await site.connect(site.gateway, client.token), f"/{mode}/items/{item}"

    async def read_and_write() -> None:
        await gateway.call("GET", path)
        for _ in range(2):
            await gateway.call("POST", path, f'{{"title":"{unique()}"}}', keyed=is_explicit)

    return read_and_write


# The name, load, number of clients and percentage of the time. Expiry comes first, so that its leases expire.
MIX: list[tuple[str, Load, int, int]] = [
    ("expiries", expiries, 16, 3),
    ("lease cycles", cycles, 64, 35),
    ("lease cycles", cycles, 1, 6),
    ("followed lease cycles", followed_cycles, 3, 2),
    ("handoffs", handoffs, 16, 5),
    ("renewals", renewals, 64, 5),
    ("batch renewals", batch_renewals, 16, 4),
    ("reads", reads, 64, 4),
    ("verifications", verifications, 64, 4),
    ("operations", operations, 64, 7),
    ("plans", plans, 1, 1),
    ("explicit gateway calls", partial(gateway_calls, "explicit"), 32, 8),
    ("transparent gateway calls", partial(gateway_calls, "transparent"), 32, 8),
    ("transparent gateway calls", partial(gateway_calls, "transparent"), 1, 2),
]
TRANSFER_PERCENT = 100 - sum(percent for *_, percent in MIX)


async def run_load(site: Site, load: Load, clients: int, seconds: float) -> int:
    """Return the number of steps. Each client completes at least one."""

    async def prepare(number: int) -> Step:
        return await load(site, await site.agent(number))

    async def repeat(step: Step, deadline: float) -> int:
        count = 0
        while not count or time.monotonic() < deadline:
            await step()
            count += 1
        return count

    with site.connections:
        async with asyncio.timeout(seconds + TIMEOUT_S):
            steps = await asyncio.gather(*map(prepare, range(clients)))
            deadline = time.monotonic() + seconds
            return sum(await asyncio.gather(*(repeat(step, deadline) for step in steps)))


def large_part(size: int) -> bytes:
    """Return binary data and text, because the search for secrets takes other branches in each."""
    text = Path(__file__).read_bytes()
    return (random.Random(0).randbytes(size * 3 // 4) + text * (1 + size // len(text)))[:size]


def upstream_response(request: bytes, part: bytes) -> list[bytes]:
    if request.startswith(b"GET /bucket/large"):
        status, headers, body = "200 OK", 'content-type: application/octet-stream\r\netag: "1"', [part] * 2
        if b"\r\nrange:" in request.lower():
            status, body = "206 Partial Content", [part]
            headers += f"\r\ncontent-range: bytes {len(part)}-{2 * len(part) - 1}/{2 * len(part)}"
    elif request.startswith(b"PUT "):
        status, headers, body = "200 OK", f'etag: "{unique()}"', []
    elif request.startswith(b"HEAD "):
        status, headers, body = "404 Not Found", "content-type: application/xml", []
    else:
        status, headers, body = "200 OK", "content-type: application/json", [b'{"id":1,"title":"item"}']
    head = f"HTTP/1.1 {status}\r\n{headers}\r\ncontent-length: {sum(map(len, body))}\r\n\r\n".encode()
    return [head + b"".join(body[:1]), *body[1:]]


@asynccontextmanager
async def upstream(part: bytes, tls: ssl.SSLContext | None) -> AsyncIterator[str]:
    """Serve a JSON API and an S3 bucket, and yield the URL."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, EOFError, asyncio.CancelledError):
            while True:
                for piece in upstream_response((await read_message(reader))[0], part):
                    writer.write(piece)
                    await writer.drain()
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=tls) as server:
        yield f"{'https' if tls else 'http'}://127.0.0.1:{server.sockets[0].getsockname()[1]}"


@dataclass(frozen=True)
class Program:
    """The program under training, and its working directory."""

    path: Path
    directory: Path

    @asynccontextmanager
    async def start(self, *args: str, **env: str) -> AsyncIterator[asyncio.subprocess.Process]:
        """Run a process, and require a normal exit, because only that writes its profile."""
        env |= {k: v for k, v in os.environ.items() if k in ("LLVM_PROFILE_FILE", "LD_LIBRARY_PATH", "PATH")}
        env |= dict.fromkeys(("HOME", "TMPDIR"), str(self.directory))
        log = self.directory / f"{unique()}.log"
        with log.open("w") as stderr:
            streams: dict[str, Any] = {
                "stdin": subprocess.DEVNULL,
                "stdout": subprocess.PIPE,
                "stderr": stderr,
            }
            process = await asyncio.create_subprocess_exec(
                self.path, *args, cwd=self.directory, env=env, start_new_session=True, **streams
            )
        try:
            yield process
        finally:
            if code := await stop(process):
                raise TrainingError(f"`{args[0]}` exited with {code}: {log.read_text()[-2000:]}")

    async def run(self, *args: str, **env: str) -> None:
        async with self.start(*args, **env) as process:
            await process.communicate()


async def stop(process: asyncio.subprocess.Process) -> int:
    with suppress(ProcessLookupError):
        process.terminate()
    try:
        await asyncio.wait_for(process.communicate(), TIMEOUT_S)
    except TimeoutError:
        process.kill()
    return await process.wait()


async def announcement(process: asyncio.subprocess.Process, word: str) -> str:
    """Return the rest of the first line of output that starts with the word."""
    assert process.stdout
    async with asyncio.timeout(TIMEOUT_S):
        async for line in process.stdout:
            if line.startswith(word.encode()):
                return line.decode().removeprefix(word).strip()
    await process.wait()
    raise TrainingError(f"a process exited before it printed `{word}`")


@asynccontextmanager
async def local_cluster(program: Program, tls: ssl.SSLContext) -> AsyncIterator[Site]:
    async with program.start("up", "--port=0", "--dir=local") as up:
        await announcement(up, "ready")
        cluster = json.loads((program.directory / "local/cluster.json").read_text())
        yield Site([node["api"] for node in cluster["nodes"]], cluster["tokens"], tls)


def free_addresses(count: int) -> list[str]:
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{each.getsockname()[1]}" for each in sockets]


@asynccontextmanager
async def tls_cluster(program: Program, tls: ssl.SSLContext) -> AsyncIterator[Site]:
    """Run the nodes of `cluster init` on free ports. They take snapshots early, so that those are trained."""
    defaults = [f"127.0.0.1:{base + node}" for base in (7100, 7200) for node in (1, 2, 3)]
    addresses = dict(zip(defaults, free_addresses(len(defaults)), strict=True))
    async with AsyncExitStack() as stack:
        for config in sorted(program.directory.glob("tls/node-*/node.toml")):
            config.write_text(re.sub(r"127\.0\.0\.1:\d+", lambda old: addresses[old[0]], config.read_text()))
            node = program.start("serve", f"--config={config}", RINGFENCE_RAFT_SNAPSHOT_EVERY="2000")
            await stack.enter_async_context(node)
        token = (program.directory / "tls/ca/operator.token").read_text().strip()
        yield Site([f"https://{addresses[old]}" for old in defaults[:3]], {"operator": token}, tls)


async def run_mix(program: Program, site: Site, api: str, s3: str, seconds: float) -> None:
    await asyncio.wait_for(site.prepare(), TIMEOUT_S)
    apis = "".join(API_UPSTREAM % {"mode": mode, "url": api} for mode in ("explicit", "transparent"))
    (program.directory / "training.toml").write_text(
        'listen = "127.0.0.1:0"' + apis + S3_UPSTREAM % {"url": s3}
    )
    async with program.start("gateway", "--config=training.toml", **site.environment("gateway")) as gateway:
        site.gateway = await announcement(gateway, "listening")
        for name, load, max_clients, percent in MIX:
            # Otherwise a very short run would spend its time on preparing clients.
            clients = min(max_clients, 1 + int(8 * seconds))
            print(f"  {name}, {clients} at once: ", end="", flush=True)
            print(await run_load(site, load, clients, seconds * percent / 100))
        print("  transfers under `exec`", flush=True)
        command = sys.executable, "-c", TRANSFERS, str(seconds * TRANSFER_PERCENT / 100)
        transfers = program.run(
            "exec", "--gateway", site.gateway, "--", *command, **site.environment("orchestrator")
        )
        await asyncio.wait_for(transfers, seconds + TIMEOUT_S)


async def train(program: Program, seconds: float) -> None:
    await program.run("cluster", "init", "--dir=tls", *(f"--node={node}=127.0.0.1" for node in (1, 2, 3)))
    (program.directory / "key-id").write_text(unique()[:20].upper())
    (program.directory / "secret").write_bytes(base64.b64encode(random.Random(1).randbytes(30)))
    client_tls = ssl.create_default_context(cafile=program.directory / "tls/ca/ca.pem")
    server_tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server_tls.load_cert_chain(
        program.directory / "tls/node-1/node.pem", program.directory / "tls/node-1/node-key.pem"
    )
    part = large_part(min(PART_BYTES, 1 + int(PART_BYTES * seconds / 30)))
    async with upstream(part, None) as plain, upstream(part, server_tls) as secure:
        print("Local cluster")
        async with local_cluster(program, client_tls) as site:
            await run_mix(program, site, plain, secure, seconds * (1 - TLS_SHARE))
        print("Cluster with TLS")
        async with tls_cluster(program, client_tls) as site:
            await run_mix(program, site, secure, secure, seconds * TLS_SHARE)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="The instrumented ringfence program.")
    parser.add_argument("--seconds", type=float, default=60, help="Total time under load. Default: 60.")
    args = parser.parse_args()
    if not 0 < args.seconds <= 3600:
        parser.error("--seconds must be above 0 and at most 3600")
    # The servers have their own sessions, so only unwinding stops them.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        with tempfile.TemporaryDirectory(prefix="ringfence-training-") as directory:
            asyncio.run(train(Program(args.program.absolute(), Path(directory)), args.seconds))
    except (TrainingError, OSError, EOFError) as error:
        raise SystemExit(f"training failed: {str(error) or type(error).__name__}") from None


if __name__ == "__main__":
    main()
