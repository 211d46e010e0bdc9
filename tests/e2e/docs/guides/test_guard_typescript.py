"""The programs in docs/guides/guard-typescript.md."""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from docs.pages import blocks
from harness import REPOSITORY
from harness.api import HTTP

from . import runs

CREATE = {"If-None-Match": "*"}
PRISMA = REPOSITORY / "tests/e2e/prisma/stack"


def create_and_update(guide):
    guide.write("PUT", "/notes/a", "note/a", CREATE, json={"text": "milk"})
    updated = guide.write("PUT", "/notes/a", "note/a", {"If-Match": '"1"'}, json={"text": "tea"})
    assert (updated.headers["etag"], updated.json()) == ('"2"', {"text": "tea"})
    assert guide.sql("SELECT text FROM notes").strip() == "tea"
    [route, *_] = guide.get("/.well-known/ringfence-guard").json()["routes"]
    assert route["path"] == "/notes/{id}"


@runs("db.ts", "notes.ts", "express-app.ts")
def test_express(guide):
    guide.serve("express-app.ts")
    create_and_update(guide)
    guide.write("POST", "/notes/a/form", "note/a", {"If-Match": '"2"'}, data={"text": "más"})
    read = guide.get("/notes/a")
    assert (read.headers["etag"], read.json()) == ('"3"', {"text": "más"})


@pytest.mark.long
@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=runs("db.ts", "notes.ts", name))
        for name in ("fastify-app.ts", "hono-app.ts", "http-app.ts", "drizzle-app.ts")
    ],
)
def test_other_stacks(guide, name):
    guide.serve(name)
    create_and_update(guide)


@pytest.mark.long
@runs("db.ts", "notes.ts", "prisma-app.ts", own_packages=True)
def test_prisma(guide):
    [model] = blocks("guides/guard-typescript.md", "prisma")
    assert model in (PRISMA / "schema.prisma").read_text()
    (guide.directory / "node_modules").mkdir()
    for package in ("@prisma", "pg"):
        (guide.directory / "node_modules" / package).symlink_to(PRISMA / "node_modules" / package)
    guide.serve("prisma-app.ts")
    create_and_update(guide)


class Provider(BaseHTTPRequestHandler):
    """Stores charges by path. It fails after storing a charge of 13."""

    def do_GET(self):
        self.respond(200 if self.path in dict(self.server.charges) else 404)

    def do_PUT(self):
        amount = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["amount"]
        self.server.charges.append((self.path, amount))
        self.respond(500 if amount == 13 else 200)

    def respond(self, status):
        self.send_response(status)
        self.end_headers()
        self.wfile.write(b'{"id": "ch_1"}')


@pytest.fixture
def charges(guide):
    port = int(guide.url(3000).rpartition(":")[2])
    with ThreadingHTTPServer(("127.0.0.1", port), Provider) as server:
        server.charges = []
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server.charges
        server.shutdown()


@pytest.mark.long
@runs("db.ts", "payments-app.ts", "resolve.ts")
def test_payments(guide, charges):
    guide.serve("payments-app.ts")
    assert guide.write("POST", "/orders/41/charge", "order/41", json={"amount": 5}).json() == {"id": "ch_1"}
    headers = {"Ringfence-Grant": guide.cluster.run().acquire("order/42")["grant"], "Idempotency-Key": "a"}

    def pay():
        return HTTP.post(guide.url() + "/orders/42/charge", headers=headers, json={"amount": 13})

    assert pay().json()["error"] == "outcome_unknown"
    stable_key = guide.run("resolve.ts").split()[1]
    guide.run("resolve.ts", stable_key, "ch_2")
    assert pay().json() == {"id": "ch_2"}
    assert charges[1:] == [(f"/charges/{stable_key}", 13)]
