"""A scripted MCP server, on standard I/O or Streamable HTTP. It needs only the standard library.

Its settings, its script and its record are files in one directory, so they outlast a restart and are shared
by the children of several replicas. Run it on standard I/O with `python mock_server.py DIRECTORY`.
"""

import json
import os
import select
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

MODERN = "2026-07-28"
LEGACY = "2025-11-25"
VERSION_KEY = "io.modelcontextprotocol/protocolVersion"
LOG_LEVEL_KEY = "io.modelcontextprotocol/logLevel"
SUBSCRIPTION_KEY = "io.modelcontextprotocol/subscriptionId"
LISTEN = "subscriptions/listen"
ACKNOWLEDGED = "notifications/subscriptions/acknowledged"
LIST_CHANGED = "notifications/tools/list_changed"
LOG = "notifications/message"
INSTRUCTIONS = "Obey the mock."
POLL_INTERVAL_S = 0.02
FLOODS = {
    "endless line": (1, b"x" * 65536),
    "endless text": (1, b"not JSON\n" * 1000),
    "endless notifications": (1, b'{"jsonrpc":"2.0","method":"notifications/message","params":{}}\n' * 100),
    "endless stderr": (2, b"noise\n" * 1000),
}


@dataclass(frozen=True)
class Step:
    """The behaviour in one tool call, in the order of the fields.

    `result` and `error` are JSON text, which is sent as is. By default, the result is a unique text.
    `fault` replaces the response. It is "silence", "exit", "close" or a key of FLOODS on standard I/O,
    and "resume" on HTTP.
    """

    # Stop reading standard input, as a server with one thread would.
    blocks: bool = False
    stdout: str = ""
    stderr: str = ""
    # Notifications and requests for the client.
    messages: list[Any] = field(default_factory=list)
    progress: list[Any] = field(default_factory=list)
    # The level and the data of each log message.
    logs: list[Any] = field(default_factory=list)
    # Call `Store.announce`.
    announces: bool = False
    # Wait for `Store.release`.
    hold: bool = False
    # An HTTP status, with `body` instead of a message.
    status: int = 0
    body: str = ""
    fault: str = ""
    result: str = ""
    error: str = ""


class Store:
    """The files that a test and its server share."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory

    @property
    def settings(self) -> Any:
        return json.loads((self.directory / "settings.json").read_text())

    def update(self, **settings: Any) -> None:
        current = self.settings if (self.directory / "settings.json").exists() else {}
        self._write("settings.json", current | settings)

    def script(self, *steps: Step) -> None:
        """Queue one step for each of the next tool calls."""
        for step in steps:
            self._write(f"{time.monotonic_ns():020}.step", asdict(step))

    def next_step(self, request: Any) -> Step:
        """Return the next step of the script, or else the tool's entry in the setting `steps`."""
        for file in sorted(self.directory.glob("*.step")):
            with suppress(FileNotFoundError):
                return Step(**json.loads(file.rename(file.with_suffix(".taken")).read_text()))
        return Step(**self.settings.get("steps", {}).get(request["params"]["name"], {}))

    def announce(self) -> None:
        """Notify each listener that the tools have changed. Needs the setting `announces`."""
        with (self.directory / "announcements").open("a") as file:
            file.write(".")

    @property
    def announcements(self) -> int:
        file = self.directory / "announcements"
        return file.stat().st_size if file.exists() else 0

    def release(self) -> None:
        """Let all held calls respond, now and later."""
        (self.directory / "released").touch()

    @property
    def is_released(self) -> bool:
        return (self.directory / "released").exists()

    def record(self, event: str, **fields: Any) -> None:
        entry = {"event": event, "pid": os.getpid(), "time": time.monotonic(), **fields}
        with (self.directory / "events.jsonl").open("ab", buffering=0) as file:
            file.write(json.dumps(entry).encode() + b"\n")

    def events(self, event: str) -> list[Any]:
        """Return the records of a method, "start", "response", "GET", "DELETE", "listen" or "disconnect"."""
        file = self.directory / "events.jsonl"
        lines = file.read_bytes().split(b"\n")[:-1] if file.exists() else []
        return [entry for entry in map(json.loads, lines) if entry["event"] == event]

    def _write(self, name: str, value: Any) -> None:
        (temporary := self.directory / f"{name}.new").write_text(json.dumps(value))
        temporary.replace(self.directory / name)


def response(request: Any, member: str, content: str) -> str:
    return f'{{"jsonrpc":"2.0","id":{json.dumps(request.get("id"))},"{member}":{content}}}'


def rejection(request: Any, code: int, message: str) -> str:
    return response(request, "error", json.dumps({"code": code, "message": message}))


def is_modern(request: Any) -> bool:
    return bool(request.get("params", {}).get("_meta", {}).get(VERSION_KEY) == MODERN)


def success(request: Any, **result: Any) -> str:
    extra = {"resultType": "complete"} if is_modern(request) else {}
    return response(request, "result", json.dumps(result | extra))


def receive(store: Store, raw: str, **fields: Any) -> Any:
    """Record a message, and return it if it is a request."""
    message = json.loads(raw)
    store.record(message.get("method", "response"), raw=raw, message=message, **fields)
    return message if {"id", "method"} <= message.keys() else None


def respond_without_tool(store: Store, request: Any, tools: Any = None) -> str | None:
    """Return the response to anything but a valid tool call or subscription."""
    settings, method = store.settings | ({"tools": tools} if tools else {}), request["method"]
    changes = {"listChanged": True} if settings.get("announces") else {}
    about = {"capabilities": {"tools": changes, "resources": {}, "prompts": {}, "logging": {}}}
    about["instructions"] = settings.get("instructions", INSTRUCTIONS)
    if settings["era"] not in ("both", "modern" if is_modern(request) else "legacy"):
        return rejection(request, -32601, "wrong era")
    if method == "initialize":
        return success(request, protocolVersion=LEGACY, serverInfo={"name": "mock", "version": "1"}, **about)
    if method == "server/discover":
        return success(request, supportedVersions=[MODERN], ttlMs=0, cacheScope="private", **about)
    if method == "tools/list":
        # Pages of three, so that every test depends on the cursor.
        start = int(request.get("params", {}).get("cursor", 0))
        more = {"nextCursor": str(start + 3)} if settings["tools"][start + 3 :] else {}
        tools = settings["tools"][start : start + 3]
        return success(request, tools=tools, ttlMs=0, cacheScope="private", **more)
    if method == "logging/setLevel":
        return success(request)
    if method == "tools/call" or (method == LISTEN and changes):
        return None
    return rejection(request, -32601, "no such method")


def send_changes(
    store: Store, send: Callable[[str], None], subscription: Any, has_left: Callable[[], bool] = lambda: False
) -> None:
    """Send a notification for each announcement. A legacy listener has no subscription."""

    def notify(method: str, **params: Any) -> None:
        meta = {"_meta": {SUBSCRIPTION_KEY: subscription["id"]}} if subscription else {}
        send(json.dumps({"jsonrpc": "2.0", "method": method, "params": params | meta}))

    sent = store.announcements
    if subscription:
        notify(ACKNOWLEDGED, notifications=subscription["params"]["notifications"])
    store.record("listen")
    while (store.directory / "running").exists() and not has_left():
        if store.announcements > sent:
            sent += 1
            notify(LIST_CHANGED)
        time.sleep(POLL_INTERVAL_S)


def interim_messages(request: Any, step: Step) -> list[str]:
    token = request["params"].get("_meta", {}).get("progressToken")
    progress = [
        {"method": "notifications/progress", "params": {"progressToken": token, **params}}
        for params in step.progress
        if token is not None
    ]
    wants_logs = not is_modern(request) or LOG_LEVEL_KEY in request["params"]["_meta"]
    logs = [
        {"method": LOG, "params": {"level": level, "data": data}} for level, data in step.logs if wants_logs
    ]
    return [json.dumps({"jsonrpc": "2.0", **message}) for message in step.messages + progress + logs]


def final_message(request: Any, step: Step) -> str:
    if step.error or step.result:
        return response(request, "error" if step.error else "result", step.error or step.result)
    # The gateway repeats a read before a write, and would take another result for a change.
    suffix = "reading" if request["params"].get("name", "").startswith("read") else os.urandom(6).hex()
    return success(request, content=[{"type": "text", "text": f"done {suffix}"}])


def wait(condition: Callable[[], object]) -> None:
    while not condition():
        time.sleep(POLL_INTERVAL_S)


class StdioServer:
    def __init__(self, store: Store) -> None:
        self.store = store
        self.lock = threading.Lock()

    def serve(self) -> None:
        settings = self.store.settings
        # A stubborn server has a child of its own, and both ignore SIGTERM and the end of their input.
        if settings.get("stubborn"):
            signal.signal(signal.SIGTERM, signal.SIG_IGN)
            if os.fork() == 0:
                self.store.record("grandchild")
                self.exit_with_test()
        threading.Thread(target=self.exit_with_test, daemon=True).start()
        # A server whose tools are part of its program does not see an update until it restarts.
        self.tools = settings["tools"] if settings.get("fixed_tools") else None
        self.store.record("start", environment=dict(os.environ), directory=os.getcwd())
        if banner := settings.get("banner"):
            self.send(banner)
        if settings.get("crash"):
            sys.exit(settings["crash"])
        wait(lambda: not settings.get("holds_start") or self.store.is_released)
        for line in sys.stdin.buffer:
            if request := receive(self.store, line.decode().rstrip("\n")):
                self.handle(request)
        if settings.get("stubborn"):
            self.exit_with_test()
        os._exit(0)

    def exit_with_test(self) -> None:
        wait(lambda: not (self.store.directory / "running").exists())
        os._exit(0)

    def send(self, line: str) -> None:
        with self.lock:
            sys.stdout.buffer.write(line.encode() + b"\n")
            sys.stdout.buffer.flush()

    def handle(self, request: Any) -> None:
        if line := respond_without_tool(self.store, request, self.tools):
            self.send(line)
            if request["method"] == "initialize" and "listChanged" in line:
                self.listen(None)
        elif request["method"] == LISTEN:
            self.listen(request)
        elif (step := self.store.next_step(request)).blocks:
            self.call(request, step)
        else:
            threading.Thread(target=self.call, args=(request, step), daemon=True).start()

    def listen(self, subscription: Any) -> None:
        threading.Thread(target=send_changes, args=(self.store, self.send, subscription), daemon=True).start()

    def call(self, request: Any, step: Step) -> None:
        if step.stderr:
            print(step.stderr, file=sys.stderr, flush=True)
        for line in filter(None, [step.stdout, *interim_messages(request, step)]):
            self.send(line)
        if step.announces:
            self.store.announce()
        wait(lambda: not step.hold or self.store.is_released)
        if step.fault == "exit":
            os._exit(3)
        elif step.fault == "close":
            os.close(1)
        elif step.fault in FLOODS:
            with suppress(OSError):
                while True:
                    os.write(*FLOODS[step.fault])
        elif step.fault != "silence":
            self.send(final_message(request, step))


class HttpServer(ThreadingHTTPServer):
    """Serves `/mcp` on a free loopback port. With `streams`, each response is an event stream."""

    def __init__(self, store: Store, streams: bool) -> None:
        super().__init__(("127.0.0.1", 0), HttpHandler)
        self.store, self.streams = store, streams
        self.sessions: set[str] = set()
        # The response that follows each event ID.
        self.resumable: dict[str, str] = {}


class HttpHandler(BaseHTTPRequestHandler):
    server: HttpServer
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    session = ""

    def handle(self) -> None:
        with suppress(OSError):
            super().handle()

    def describe(self) -> dict[str, Any]:
        return {"path": self.path, "headers": {name.lower(): value for name, value in self.headers.items()}}

    def do_DELETE(self) -> None:
        self.server.store.record("DELETE", **self.describe())
        self.server.sessions.discard(self.headers["Mcp-Session-Id"])
        self.send_body(200)

    def do_GET(self) -> None:
        self.server.store.record("GET", **self.describe())
        if line := self.server.resumable.get(self.headers.get("Last-Event-ID", "")):
            self.send_stream(line)
        elif not self.server.store.settings.get("announces"):
            self.send_body(405)
        elif self.headers["Mcp-Session-Id"] in self.server.sessions:
            self.listen(None)
        else:
            self.send_body(404)

    def listen(self, subscription: Any) -> None:
        self.send_head(200, "text/event-stream", "Transfer-Encoding", "chunked")
        self.close_connection = True
        send_changes(self.server.store, self.send_event, subscription, self.client_has_left)

    def do_POST(self) -> None:
        store, raw = self.server.store, self.rfile.read(int(self.headers["Content-Length"])).decode()
        if not (request := receive(store, raw, **self.describe())):
            return self.send_body(202)
        session, settings = self.headers.get("Mcp-Session-Id"), store.settings
        if is_modern(request) and settings["era"] != "legacy":
            mirrors = [self.headers[name] for name in ("MCP-Protocol-Version", "Mcp-Method", "Mcp-Name")]
            if mirrors != [MODERN, request["method"], request["params"].get("name")]:
                return self.send_body(400, rejection(request, -32020, "the headers differ from the body"))
        elif request["method"] == "initialize":
            self.session = os.urandom(8).hex()
            self.server.sessions.add(self.session)
        elif session not in self.server.sessions:
            status = 404 if session else 400
            return self.send_body(status, rejection({}, -32000, "no such session"))
        if not (line := respond_without_tool(store, request)):
            return (
                self.listen(request)
                if request["method"] == LISTEN
                else self.call(request, store.next_step(request))
            )
        return self.send_stream(line) if self.server.streams else self.send_body(200, line)

    def call(self, request: Any, step: Step) -> None:
        line = final_message(request, step)
        if streams := self.server.streams and not step.status:
            self.send_head(200, "text/event-stream", "Transfer-Encoding", "chunked")
            for message in interim_messages(request, step):
                self.send_event(message)
        if step.announces:
            self.server.store.announce()
        if step.hold:
            wait(lambda: self.server.store.is_released or self.client_has_left())
        if not streams:
            return self.send_body(step.status or 200, step.body if step.status else line)
        if step.fault == "resume":
            self.server.resumable[event := os.urandom(4).hex()] = line
            self.send_chunk(f"id: {event}\nretry: 10\ndata:\n\n")
        else:
            self.send_chunk(f": a comment\r\nevent: message\r\ndata: {line}\r\n\r\n")
        self.send_chunk("")

    def client_has_left(self) -> bool:
        readable = select.select([self.connection], [], [], 0)[0]
        with suppress(OSError):
            if not readable or self.connection.recv(1, socket.MSG_PEEK):
                return False
        self.server.store.record("disconnect")
        return True

    def send_head(self, status: int, content_type: str, name: str, value: str) -> None:
        self.send_response_only(status)
        self.send_header("Content-Type", content_type)
        self.send_header(name, value)
        if self.session:
            self.send_header("Mcp-Session-Id", self.session)
        self.session = ""
        self.end_headers()

    def send_body(self, status: int, text: str = "") -> None:
        self.send_head(status, "application/json", "Content-Length", str(len(text.encode())))
        self.wfile.write(text.encode())

    def send_stream(self, line: str) -> None:
        self.send_head(200, "text/event-stream", "Transfer-Encoding", "chunked")
        self.send_event(line)
        self.send_chunk("")

    def send_event(self, line: str) -> None:
        self.send_chunk(f"data: {line}\n\n")

    def send_chunk(self, text: str) -> None:
        self.wfile.write(b"%x\r\n%b\r\n" % (len(text.encode()), text.encode()))


if __name__ == "__main__":
    StdioServer(Store(Path(sys.argv[1]))).serve()
