"""A guarded service whose notes are in a protected table, so that writes are checked by read positions."""

from collections.abc import Iterator
from typing import Annotated, Any

import httpx
import ringfence
from fastapi import Body, Depends, FastAPI, HTTPException, Response
from fastapi.testclient import TestClient
from ringfence.guard import Guard, migrate
from ringfence.guard.fastapi import etag, guarded, install

from approvals.rules.tenant import Tenant
from harness.api import HTTP
from harness.gateway import MockUpstream, Received, Reply

from .shop import Shop, reply_of

ORDER = "order/{name}"
Text = Annotated[str, Body(embed=True)]


class ProtectedShop(Shop):
    via = "guard"

    def __init__(self, dsn: str, front: MockUpstream, tenant: Tenant) -> None:
        super().__init__(dsn, front)
        with self.pool.connection() as db:
            migrate(db)
            db.execute("CREATE TABLE notes (name text PRIMARY KEY, text text, color text)")
            db.execute("SELECT ringfence.protect('notes', %s)", [ORDER])

        keys = HTTP.get(tenant.cluster.urls[0] + "/.well-known/jwks.json").json()
        guard = Guard(dsn, jwks=keys, tenant=tenant.name, unguarded=["POST /search"])
        http = self.enter_context(TestClient(self._app(guard)))

        def forward(request: Received) -> Reply:
            headers = dict(request.headers)
            response = http.request(request.method, request.path, headers=headers, content=request.body)
            return reply_of(response.status_code, response.content, response.headers)

        self.forward = front.default = forward

    def _app(self, guard: Guard) -> FastAPI:
        def connect() -> Iterator[Any]:
            with self.pool.connection() as db:
                yield db

        database, app = Depends(connect), FastAPI(lifespan=guard.lifespan)
        install(app)

        @app.post("/search")
        def search(text: Text, db: Any = database) -> dict[str, str]:
            return dict(db.execute("SELECT name, text FROM notes WHERE name = %s", [text]).fetchall())

        @app.get("/notes/{name}")
        @etag(guard, ORDER, direct=True)
        def read(name: str, db: Any = database) -> dict[str, str]:
            if row := db.execute("SELECT text FROM notes WHERE name = %s", [name]).fetchone():
                return {"text": row[0]}
            raise HTTPException(404)

        @app.post("/notes/{name}", status_code=201)
        @guarded(guard, ORDER, "write", protected=True, positions=True)
        def create(name: str, text: Text, response: Response, db: Any = database) -> str:
            db.execute("INSERT INTO notes VALUES (%s, %s)", [name, text])
            if text == "private":
                response.headers["Cache-Control"] = "no-store"
            return name

        @app.api_route("/notes/{name}", methods=["PUT", "PATCH"])
        @guarded(guard, ORDER, "write", protected=True, positions=True)
        def save(name: str, text: Text, db: Any = database) -> None:
            db.execute("UPDATE notes SET text = %s WHERE name = %s", [text, name])

        return app

    def auth(self, lease: Any, name: str | None = None) -> httpx.Auth:
        return ringfence.GuardAuth(lease, name=name)

    def note_of(self, name: str) -> tuple[dict[str, str], dict[str, str]]:
        with self.pool.connection() as db:
            [(text,)] = db.execute("SELECT text FROM notes WHERE name = %s", [name])
        return {"text": text}, {}

    def insert_note(self, name: str, text: str) -> None:
        upsert = "INSERT INTO notes VALUES (%s, %s) ON CONFLICT (name) DO UPDATE SET text = excluded.text"
        with self.pool.connection() as db:
            db.execute(upsert, [name, text])

    def recolor(self, name: str) -> None:
        """Change a column that no request writes."""
        with self.pool.connection() as db:
            db.execute("UPDATE notes SET color = concat(color, 'x') WHERE name = %s", [name])
