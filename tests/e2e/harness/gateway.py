"""A `ringfence gateway` process, and a mock upstream to put behind it."""

import http.client
import json
import re
import socket
import ssl
import threading
import uuid
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import httpx

from .api import HTTP, Api
from .cluster import Cluster
from .ports import reserve_port
from .process import NO_SYSTEM_CAS, Process
from .wait import wait_until

ANY_PORT = 'listen = "127.0.0.1:0"'


class Gateway:
    """One replica with its own token. `files` are written beside the configuration.

    The main `listen` defaults to a port that stays reserved, which also replaces port 0.
    Changes to `env` apply at the next start.
    """

    process: Process
    url: str

    def __init__(
        self,
        directory: Path,
        cluster: Cluster,
        config: str,
        files: Mapping[str, str] | None = None,
        tenant: str = "default",
    ) -> None:
        self.directory = directory
        self.config_file = directory / "gateway.toml"
        self.binaries = cluster.binaries
        self.api = cluster.role("gateway", tenant=tenant)
        self.env = cluster.cli_env(self.api.token)
        self.client = HTTP
        self._listen = f'listen = "127.0.0.1:{reserve_port(self)}"'
        directory.mkdir(parents=True, exist_ok=True)
        for name, text in (files or {}).items():
            self.write_file(name, text)
        self.configure(config)

    def write_file(self, name: str, text: str) -> None:
        """Replace a file atomically."""
        temporary = self.directory / f"{name}.new"
        temporary.touch(mode=0o600)
        temporary.write_text(text)
        temporary.replace(self.directory / name)

    def configure(self, config: str) -> None:
        top = re.split(r"(?m)^\s*\[", config)[0]
        if not re.search(r"(?m)^\s*listen\s*=", top):
            config = f"{self._listen}\n{config}"
        elif ANY_PORT in top:
            config = config.replace(ANY_PORT, self._listen, 1)
        self.write_file(self.config_file.name, config)

    def start(self) -> "Gateway":
        """Start the process and wait until it listens."""
        command = [self.binaries.ringfence, "gateway", "--config", self.config_file]
        process = self.process = Process(command, self.directory / "gateway", NO_SYSTEM_CAS | self.env)

        def announcement() -> re.Match[str] | None:
            assert process.running, f"the gateway exited: {process.stderr}"
            return re.search(r"(?m)^listening (\S+)\n", process.stdout)

        self.url = wait_until("the gateway listens", announcement)[1]
        return self

    def upstream_url(self, name: str) -> str:
        """Return the URL of an upstream's own listener."""
        line = re.compile(rf"(?m)^upstream {re.escape(name)} (\S+)\n")
        return wait_until(f"{name} has a listener", lambda: line.search(self.process.stdout))[1]

    def kill(self) -> None:
        if hasattr(self, "process"):
            self.process.kill()

    @property
    def log(self) -> str:
        return self.process.stdout + self.process.stderr

    def get(self, path: str) -> httpx.Response:
        """Send an unauthenticated request."""
        return self.client.get(self.url + path)

    def request(
        self,
        run: Api,
        method: str,
        path: str,
        body: Any = None,
        key: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> httpx.Response:
        """Send one request without normalizing its path. A `bytes` body is sent as is, any other as JSON.

        A write gets a random idempotency key by default; `key=""` sends none.
        """
        if key is None and method not in ("GET", "HEAD"):
            key = str(uuid.uuid4())
        headers = {**run.headers, **({"Idempotency-Key": key} if key else {}), **(headers or {})}
        payload: dict[str, Any] = {"content" if isinstance(body, bytes) else "json": body}
        target = {"target": path.encode()}
        return self.client.request(method, self.url, headers=headers, extensions=target, **payload)

    def send_raw(self, run: Api, method: str, path: str, *headers: str, body: bytes = b"") -> httpx.Response:
        """Send header lines and a body exactly as given. Only the host, credential and a key are added."""
        url = httpx.URL(self.url)
        lines = [
            f"{method} {path} HTTP/1.1",
            f"Host: {url.netloc.decode()}",
            f"Authorization: Bearer {run.token}",
            f"Idempotency-Key: {uuid.uuid4()}",
            *headers,
        ]
        with socket.create_connection((url.host, url.port), timeout=30) as connection:
            connection.sendall("\r\n".join(lines).encode() + b"\r\n\r\n" + body)
            with http.client.HTTPResponse(connection, method=method) as response:
                response.begin()
                return httpx.Response(response.status, headers=response.getheaders(), content=response.read())


@dataclass(frozen=True)
class Received:
    """A request that reached the mock. `path` includes the query, and `connection` is a serial number."""

    method: str
    path: str
    headers: httpx.Headers
    body: bytes
    connection: int

    def json(self) -> Any:
        return json.loads(self.body)


@dataclass(frozen=True)
class Reply:
    """A response of the mock. A `bytes` body is sent as is, any other as JSON; `chunks` replaces it.

    It waits for the event `after`. With `truncated`, the connection closes before the final chunk.
    `raw` replaces the whole response, including its status line, and the connection then closes.
    """

    status: int | None = 200
    body: Any = b""
    headers: Mapping[str, str] = field(default_factory=dict)
    chunks: Iterable[bytes] | None = None
    truncated: bool = False
    after: threading.Event | None = None
    raw: Iterable[bytes] | None = None


# Closes the connection without a response.
DROP = Reply(status=None)
Responder = Reply | Callable[[Received], Reply]


class MockUpstream:
    """An HTTP server that records `requests`, and responds from its script and then with `default`."""

    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        self.requests: list[Received] = []
        self.default: Responder = self._numbered
        self._script: deque[Responder] = deque()
        self._gates: list[threading.Event] = []
        self._connections: dict[socket.socket, int] = {}
        self._lock = threading.Lock()
        self._server = _Server(("127.0.0.1", reserve_port(self)), _Handler)
        self._server.mock = self
        if tls:
            self._server.socket = tls.wrap_socket(self._server.socket, server_side=True)
        self.port = self._server.server_port
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.port}"
        threading.Thread(target=self._server.serve_forever, args=(5,), daemon=True).start()

    @property
    def writes(self) -> list[Received]:
        return [request for request in self.requests if request.method not in ("GET", "HEAD")]

    @property
    def connection_count(self) -> int:
        """The number of accepted connections, including those that carried no request."""
        return self._server.accepted

    def script(self, *responders: Responder) -> None:
        """Queue one response for each of the next requests."""
        self._script.extend(responders)

    def hold(self, status: int | None = 201, body: Any = b"") -> threading.Event:
        """Queue a response that is sent once the returned event is set."""
        gate = threading.Event()
        self._gates.append(gate)
        self.script(Reply(status, body, after=gate))
        return gate

    def wait_for(self, count: int) -> Received:
        """Wait for the request with this number, counted from 1."""
        return wait_until(f"the upstream has {count} requests", lambda: self.requests[count - 1 :])[0]

    def disconnect(self) -> None:
        """Close all open connections."""
        for connection in list(self._connections):
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    def reset(self) -> None:
        """Send the held responses, and drop the script, the default and the recorded requests."""
        for gate in self._gates:
            gate.set()
        with self._lock:
            self.requests, self.default, self._gates = [], self._numbered, []
            self._script.clear()

    def close(self) -> None:
        # This wakes the server's thread, which would otherwise have to poll often.
        with suppress(OSError):
            self._server.socket.shutdown(socket.SHUT_RDWR)
        self._server.shutdown()
        self._server.server_close()
        self.disconnect()
        for gate in self._gates:
            gate.set()

    def _numbered(self, request: Received) -> Reply:
        if request.method == "GET":
            # The gateway compares this body before a write, so only a write may change it.
            return Reply(200, {"number": sum(each.path == request.path for each in self.writes)})
        return Reply(201 if request.method == "POST" else 200, {"number": len(self.requests)})

    def _receive(self, handler: BaseHTTPRequestHandler) -> Reply:
        body = _read_body(handler)
        headers = httpx.Headers(handler.headers.items(), encoding="latin-1")
        with self._lock:
            connection = self._connections.setdefault(handler.connection, len(self._connections))
            request = Received(handler.command, handler.path, headers, body, connection)
            responder = self._script.popleft() if self._script else self.default
            self.requests.append(request)
        return responder if isinstance(responder, Reply) else responder(request)


def _read_body(handler: BaseHTTPRequestHandler) -> bytes:
    if handler.headers.get("Transfer-Encoding", "").lower() != "chunked":
        return handler.rfile.read(int(handler.headers.get("Content-Length", 0)))
    chunks = []
    while size := int(handler.rfile.readline().partition(b";")[0].strip() or b"0", 16):
        chunks.append(handler.rfile.read(size + 2)[:-2])
    while handler.rfile.readline().strip():
        pass
    return b"".join(chunks)


class _Server(ThreadingHTTPServer):
    mock: MockUpstream
    request_queue_size = 256
    accepted = 0

    def process_request(self, request: Any, client_address: Any) -> None:
        self.accepted += 1
        super().process_request(request, client_address)


class _Handler(BaseHTTPRequestHandler):
    server: _Server
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self) -> None:
        with suppress(OSError):
            super().handle()

    def respond(self) -> None:
        reply = self.server.mock._receive(self)
        if reply.after:
            reply.after.wait()
        if reply.raw is not None:
            self.close_connection = True
            for piece in reply.raw:
                self.wfile.write(piece)
            return
        self.close_connection = reply.status is None or reply.truncated
        if reply.status is None:
            return
        body, headers = reply.body, {}
        if not isinstance(body, bytes):
            body, headers = json.dumps(body).encode(), {"Content-Type": "application/json"}
        if reply.chunks is None:
            headers["Content-Length"] = str(len(body))
        else:
            headers["Transfer-Encoding"] = "chunked"
            body = b"" if reply.truncated else b"0\r\n\r\n"
        self.send_response_only(reply.status)
        for name, value in {**headers, **reply.headers}.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            for chunk in reply.chunks or ():
                self.wfile.write(b"%x\r\n%b\r\n" % (len(chunk), chunk))
            self.wfile.write(body)

    do_GET = do_HEAD = do_POST = do_PUT = do_PATCH = do_DELETE = respond
    do_OPTIONS = do_PROPFIND = do_PROPPATCH = do_MKCOL = do_COPY = do_MOVE = do_LOCK = do_UNLOCK = respond
