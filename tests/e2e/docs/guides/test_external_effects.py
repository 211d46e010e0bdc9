"""The programs in docs/guides/external-effects.md."""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from harness import wait_until
from harness.api import HTTP

from . import runs

pytestmark = pytest.mark.matrix


def post(guide, path, grant, key, **body):
    return HTTP.post(guide.url() + path, headers={"Ringfence-Grant": grant, "Idempotency-Key": key}, **body)


@runs("provider.py", "payments_app.py", "resolve.py")
def test_python_payment_and_resolution(guide):
    guide.replace("ExternalEffect(30", "ExternalEffect(6")
    guide.replace(
        "    if cents > 100_000:", "    assert cents != 13, 'the call times out'\n    if cents > 100_000:"
    )
    guide.serve("payments_app.py", "uvicorn payments_app:app --port 8080")
    path = "/v1/orders/7/payments"
    assert guide.write("POST", path, "order/7", json={"cents": 500}).json() == {"charge": "ch_1"}
    grant = guide.cluster.run().acquire("order/7")["grant"]

    def pay(cents):
        return post(guide, path, grant, f"pay-{cents}", json={"cents": cents})

    assert [pay(200_000).headers.get("idempotency-replayed") for _ in range(2)] == [None, "true"]
    assert (pay(0).status_code, pay(13).status_code, pay(1).json()["error"]) == (400, 500, "outcome_unknown")
    pending = "SELECT 1 FROM ringfence.operations WHERE deadline_unix_ms > ringfence.now_of('{}')"
    wait_until("the deadline passes", lambda: not guide.sql(pending))
    guide.run("resolve.py")
    assert pay(1).json() == {"charge": "ch_2"}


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


@runs("payments-app.ts")
def test_typescript_payment(guide, charges):
    guide.replace("deadlineMs: 30_000", "deadlineMs: 6_000")
    guide.serve("payments-app.ts")
    assert guide.write("POST", "/orders/41/charge", "order/41", json={"amount": 5}).json() == {"id": "ch_1"}
    grant = guide.cluster.run().acquire("order/42")["grant"]

    def pay():
        return post(guide, "/orders/42/charge", grant, "a", json={"amount": 13})

    assert pay().json()["error"] == "outcome_unknown"
    wait_until("a retry finds the charge", lambda: pay().json() == {"id": "ch_1"})
    assert [amount for _, amount in charges] == [5, 13]
