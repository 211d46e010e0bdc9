"""Runs one of the apps, with a gateway of its own, and describes tool calls on one of its products."""

import sys
from contextlib import ExitStack, closing
from typing import Any

import psycopg

from harness import REPOSITORY, Process, reserve_port, wait_until
from harness.api import HTTP
from harness.gateway import Gateway, MockUpstream, Received, Reply

from .drivers import POSITION, Json, Result, Worker
from .shop import Fault, Order, Shop, forward, no_fault

RULES = [
    {"scope": "product/**", "actions": ["discount"], "approval": "per_operation"},
    {"scope": "product/**", "actions": ["dump"], "deny": True},
]
READS = """
    { method = "GET", path = "/products", resource = "products/all" },
    { method = "GET", path = "/products/{id}/price", resource = "product/{id}" },
    { method = "GET", path = "/products/{id}/stock", resource = "product/{id}" },
    { method = "GET", path = "/products/{id}/offer", resource = "offer/{id}" },
"""
WRITE = '{ method = "POST", path = "/products/{id}/ACTION", resource = "product/{id}", action = "ACTION"'
# The gateway does not know that `reprice` needs a version, so the 428 comes from the guard.
PIN = ', etag = "pin", stale_check = true'
REQUIRED = ', version = { source = "header", required = true }'
OPTIONS = {"edit": PIN, "discount": PIN, "dump": REQUIRED, "reprice": "", "restock": ""}
ROUTES = READS + "".join(f"{WRITE.replace('ACTION', name)}{each} }}," for name, each in OPTIONS.items())
ROUTES += (
    WRITE.replace("/ACTION", "/clearance").replace("ACTION", "discount") + REQUIRED + ", summary = true },"
)


class Catalog(ExitStack):
    def start(self, shop: Shop, dsn: str, app: str = "catalog", routes: str = ROUTES) -> "Catalog":
        cluster, port = shop.cluster, reserve_port()
        command = [sys.executable, "-m", "uvicorn", f"jobs.agents.{app}_app:app", "--port", port]
        env = shop.env | cluster.cli_env(cluster.role("target").token) | {"DATABASE_URL": dsn}
        service = Process(command, shop.directory / f"{app}-{port}", env, cwd=REPOSITORY / "tests/e2e")
        self.callback(service.kill)
        wait_until("the catalog listens", lambda: "running on" in service.stderr or not service.running, 120)
        assert service.running, service.stderr
        self.url = f"http://127.0.0.1:{port}"
        self.faults: dict[str, list[Fault]] = {}
        """The faults of each product's next writes through `front`."""
        self.writes: list[str] = []
        """The path of each POST through `front`."""
        self.front = self.enter_context(closing(MockUpstream()))
        self.front.default = self._forward
        self.db = self.enter_context(psycopg.connect(dsn, autocommit=True))

        config = f"""
            [upstreams.catalog]
            mode = "transparent"
            guarded = true
            url = "{self.url}"
            routes = [{routes}]
        """
        self.gateway = Gateway(shop.directory / f"{app}-{port}-gateway", cluster, config)
        self.callback(self.gateway.kill)
        self.gateway.start()

        url, headers = f"{cluster.urls[0]}/v1/policies", cluster.role("admin").headers
        headers = headers | {"If-Match": HTTP.get(url, headers=headers).headers["ETag"]}
        HTTP.put(url, headers=headers, json={"rules": RULES}).raise_for_status()
        self.approver = cluster.role("approver")
        return self

    def _forward(self, request: Received) -> Reply:
        if request.method == "POST":
            self.writes.append(request.path)
        faults = self.faults.get(request.path.removeprefix("/products/").partition("/")[0])
        # A write's first request may only learn that it needs a version.
        asks = "Want-Ringfence-Resource" in request.headers and "Ringfence-Resource" not in request.headers
        is_write = ("If-Match" in request.headers or POSITION in request.headers) and not asks
        is_write |= request.method == "POST" and request.path.endswith(("/undeclared", "/copy"))
        return (faults.pop(0) if faults and is_write else no_fault)(lambda: forward(request, self.url))


class Product:
    """A row with the price 100, which tools reach through the adapter that `via` names."""

    def __init__(self, catalog: Catalog, order: Order, via: str) -> None:
        self._catalog, self._via, self.id = catalog, via, order.name
        self._base = f"{catalog.gateway.url}/catalog" if via == "gateway" else catalog.url
        catalog.db.execute("INSERT INTO products VALUES (%s, 100, 5)", [self.id])

    def fail(self, *faults: Fault) -> None:
        """Give a fault to each of the next writes to the guard."""
        self._base, self._catalog.faults[self.id] = self._catalog.front.url, list(faults)

    def delete(self) -> None:
        self._catalog.db.execute("DELETE FROM products WHERE id = %s", [self.id])

    @property
    def pending(self) -> list[Json]:
        pending = self._catalog.approver.items("/v1/approvals", state="pending")
        return [each for each in pending if each["resource"] == f"product/{self.id}"]

    @property
    def copies(self) -> list[str]:
        rows = self._catalog.db.execute("SELECT id FROM products WHERE id LIKE %s", [f"{self.id}-%"])
        return [id for (id,) in rows]

    @property
    def price(self) -> int:
        [(price,)] = self._catalog.db.execute("SELECT price FROM products WHERE id = %s", [self.id])
        return int(price)

    def edit(self, price: int = 200, stock: int | None = 5) -> None:
        """Change the row, as a person would."""
        sql = "UPDATE products SET price = %s, stock = %s WHERE id = %s"
        self._catalog.db.execute(sql, [price, stock, self.id])

    @property
    def offers(self) -> int:
        return self._catalog.db.execute("SELECT FROM offers WHERE id = %s", [self.id]).rowcount

    def add_offer(self, price: int = 50) -> None:
        self._catalog.db.execute("INSERT INTO offers VALUES (%s, %s)", [self.id, price])

    def edit_offers(self, price: int) -> None:
        self._catalog.db.execute("UPDATE offers SET price = %s WHERE id = %s", [price, self.id])

    def get(self, field: str = "price") -> Json:
        path = f"/{self.id}/{field}" if field else ""
        return {"method": "GET", "url": f"{self._base}/products{path}", "via": self._via}

    def post(self, value: object, action: str = "edit") -> Json:
        return self.get(action) | {"method": "POST", "json": {"value": value}}

    def read(self, worker: Worker, field: str = "price", *seen: Result) -> Result:
        return worker.run(worker.command("read", {"field": field}, [self.get(field)], *seen))

    def save(self, worker: Worker, value: object, *seen: Result, action: str = "edit", **op: Any) -> Result:
        return worker.run(worker.command("save", {action: value}, [self.post(value, action) | op], *seen))

    def decide(self, verb: str, count: int = 1, reason: str = "too low") -> None:
        pending = self.pending
        assert len(pending) == count, pending
        for approval in pending:
            body = {"fingerprint": approval["fingerprint"]} if verb == "approve" else {"reason": reason}
            self._catalog.approver.call("POST", f"/v1/approvals/{approval['id']}/{verb}", body)
