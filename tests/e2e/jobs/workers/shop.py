"""A service that adds a row for each write, behind a guard or behind the gateway."""

from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import flask
import httpx
import ringfence
from psycopg_pool import ConnectionPool
from ringfence.guard import Guard, Write
from ringfence.guard.flask import guarded, install

from approvals.rules.tenant import Tenant
from harness.api import HTTP
from harness.gateway import DROP, Gateway, MockUpstream, Received, Reply, Responder

INVALID = "invalid"
TABLE = "CREATE TABLE IF NOT EXISTS events (id serial, name text, action text, text text)"
ROUTES = """
    { method = "POST", path = "/orders/{name}/{action}", resource = "order/{name}", action = "write" },
    { method = "PUT", path = "/orders/{name}/{action}", resource = "order/{name}", action = "write" },
    { method = "POST", path = "/model", resource = "model/small", kind = "read" },
"""
NOTE_ROUTES = """
    { method = "GET", path = "/notes/{name}", resource = "order/{name}" },
    { method = "PUT", path = "/notes/{name}", resource = "order/{name}", action = "write", etag = "compare" },
"""


def _insert(db: Any, name: str, action: str, body: Any) -> tuple[Any, int]:
    if body["text"] == INVALID:
        return {"error": "the text is invalid"}, 400
    query = "INSERT INTO events (name, action, text) VALUES (%s, %s, %s) RETURNING id"
    return {"id": db.execute(query, (name, action, body["text"])).fetchone()[0]}, 201


def reply_of(status: int, body: bytes, headers: Any) -> Reply:
    framing = ("content-length", "transfer-encoding")
    return Reply(
        status, body, {name: value for name, value in headers.items() if name.lower() not in framing}
    )


class Shop(ExitStack):
    """Workers send their requests to `front`, where a test can lose or delay them."""

    via: str
    forward: Callable[[Received], Reply]

    def __init__(self, dsn: str, front: MockUpstream) -> None:
        super().__init__()
        self.front = front
        self.pool = self.enter_context(ConnectionPool(dsn, min_size=1, max_size=4, open=False))
        with self.pool.connection() as db:
            db.execute(TABLE)

    def auth(self, lease: Any, name: str | None = None) -> httpx.Auth:
        raise NotImplementedError

    def rows(self, name: str) -> dict[int, str]:
        with self.pool.connection() as db:
            rows = db.execute("SELECT id, action, text FROM events WHERE name = %s ORDER BY id", (name,))
            return {number: f"{action} {text}".strip() for number, action, text in rows}

    def note_of(self, name: str) -> tuple[dict[str, str], dict[str, str]]:
        """Return the body and the headers for a read of an order's note, which each write replaces."""
        notes = [row.removeprefix("note ") for row in self.rows(name).values() if row.startswith("note")]
        return {"text": notes[-1]}, {"ETag": f'"{len(notes)}"'}

    def edit_note(self, client: ringfence.Client, name: str, text: str) -> None:
        """Change a note from outside the job."""
        self.insert_note(name, text)

    def insert_note(self, name: str, text: str) -> None:
        with self.pool.connection() as db:
            _insert(db, name, "note", {"text": text})

    def reset(self) -> None:
        self.front.reset()
        self.front.default = self.forward

    def script_writes(self, *responders: Responder) -> None:
        """Queue a response for each of the next writes, and let the lookups between them pass."""
        queue, usual = list(responders), self.front.default

        def respond(request: Received) -> Reply:
            responder = queue.pop(0) if queue and request.method != "GET" else usual
            return responder if isinstance(responder, Reply) else responder(request)

        self.front.default = respond

    def lose_response(self, request: Received) -> Reply:
        self.forward(request)
        return DROP


class GuardedShop(Shop):
    via = "guard"

    def __init__(self, dsn: str, front: MockUpstream, tenant: Tenant) -> None:
        super().__init__(dsn, front)
        # Without a token, the guard hears of no takeover, so only a lookup can fence out a delayed write.
        keys = HTTP.get(tenant.cluster.urls[0] + "/.well-known/jwks.json").json()
        self.guard = self.enter_context(Guard(dsn, jwks=keys, tenant=tenant.name))
        app = flask.Flask(__name__)

        @app.route("/orders/<name>/<action>", methods=["POST", "PUT"])
        @guarded(
            self.guard,
            "order/{name}",
            "write",
            database=self.pool.connection,
            versioned=False,
            command=lambda request: [request.json(), dict(request.query)],
        )
        def add(write: Write, name: str, action: str) -> Any:
            return _insert(write.db, name, action, flask.request.get_json())

        @app.put("/notes/<name>")
        @guarded(self.guard, "order/{name}", "write", database=self.pool.connection)
        def save_note(write: Write, name: str) -> Any:
            write.next_version(len(self.rows(name)) or None)
            return _insert(write.db, name, "note", flask.request.get_json())

        app.get("/notes/<name>")(self.note_of)

        def forward(request: Received) -> Reply:
            response = app.test_client().open(
                request.path, method=request.method, headers=dict(request.headers), data=request.body
            )
            return reply_of(response.status_code, response.data, response.headers)

        install(app)
        self.forward = front.default = forward

    def auth(self, lease: Any, name: str | None = None) -> httpx.Auth:
        return ringfence.GuardAuth(lease, name=name)

    def edit_note(self, client: ringfence.Client, name: str, text: str) -> None:
        headers = {"If-Match": self.note_of(name)[1]["ETag"]} if self.rows(name) else {"If-None-Match": "*"}
        with client.run() as run, run.lease(f"order/{name}") as lease:
            url = f"{self.front.url}/notes/{name}"
            HTTP.put(url, json={"text": text}, headers=headers, auth=self.auth(lease)).raise_for_status()


class GatewayShop(Shop):
    via = "gateway"

    def __init__(self, dsn: str, front: MockUpstream, tenant: Tenant, directory: Path, mode: str) -> None:
        super().__init__(dsn, front)
        self.upstream = self.enter_context(closing(MockUpstream()))
        self.upstream.default = self.serve
        config = f"""
            [upstreams.shop]
            mode = "{mode}"
            url = "{self.upstream.url}"
            query = ["*"]
            routes = [{ROUTES} {NOTE_ROUTES if mode == "transparent" else ""}]
            {'unseen_changes = "reject"' if mode == "transparent" else ""}
        """
        gateway = Gateway(directory, tenant.cluster, config, tenant=tenant.name)
        self.callback(gateway.kill)
        self.gateway = gateway.start()
        url = gateway.url + "/shop"

        def forward(request: Received) -> Reply:
            response = HTTP.request(
                request.method, url + request.path, headers=request.headers, content=request.body
            )
            return reply_of(response.status_code, response.content, response.headers)

        self.forward = front.default = forward

    def serve(self, request: Received) -> Reply:
        if request.path == "/model":
            return Reply(200, {"text": "hello"})
        *_, name, action = urlsplit(request.path).path.split("/")
        if name == "notes":
            return self._serve_note(request, action)
        with self.pool.connection() as db:
            body, status = _insert(db, name, action, request.json())
        return Reply(status, body)

    def _serve_note(self, request: Received, name: str) -> Reply:
        if request.method == "PUT":
            with self.pool.connection() as db:
                _insert(db, name, "note", request.json())
        # The gateway reads an order's note for an approver, even if there is none.
        has_note = any(row.startswith("note") for row in self.rows(name).values())
        return Reply(200, *self.note_of(name)) if has_note else Reply(404)

    def auth(self, lease: Any, name: str | None = None) -> httpx.Auth:
        return ringfence.GatewayAuth(lease, url=self.front.url, name=name)
