"""A service behind the gateway. An order has a row for each write, and a note that a rival can edit."""

import subprocess
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path
from uuid import uuid4

import ringfence

from harness import Cluster
from harness.api import HTTP
from harness.gateway import DROP, Gateway, MockUpstream, Received, Reply
from harness.process import NO_SYSTEM_CAS, environment

KEYS = 'idempotency = { header = "Idempotency-Key", retention_ms = 3600000 }'
ROUTES = """[
    { method = "POST", path = "/{order}/rows", resource = "order/{order}/rows", action = "add", KEYS },
    { method = "POST", path = "/{order}/keyless", resource = "order/{order}/keyless", action = "add" },
    { method = "GET", path = "/{order}/note", resource = "order/{order}/note" },
    { method = "PUT", path = "/{order}/note", resource = "order/{order}/note", action = "set", etag = "pin" },
    { method = "GET", path = "/{order}/memo", resource = "order/{order}/memo" },
    { method = "PUT", path = "/{order}/memo", resource = "order/{order}/memo", action = "set", REQUIRED },
    { method = "GET", path = "/{order}/ticket", resource = "order/{order}/ticket" },
    { method = "PUT", path = "/{order}/ticket", resource = "order/{order}/ticket", action = "set" },
]""".replace("KEYS", KEYS).replace("REQUIRED", 'etag = "pin", version = { required = true }')
EXPLICIT = '{ method = "POST", path = "/{order}/explicit", resource = "order/{order}/card", action = "add" }'
OFFLINE = {
    "no_proxy": "*",
    "OPENAI_AGENTS_DISABLE_TRACING": "1",
    "PYDANTIC_AI_NO_BANNER": "1",
    "LANGSMITH_TRACING": "false",
    "LANGCHAIN_TRACING_V2": "false",
}

Fault = Callable[[Callable[[], Reply]], Reply]


def no_fault(handle: Callable[[], Reply]) -> Reply:
    return handle()


def throttle(_: Callable[[], Reply]) -> Reply:
    return Reply(429, b"slow down")


def lose_request(_: Callable[[], Reply]) -> Reply:
    return DROP


def time_out(handle: Callable[[], Reply]) -> Reply:
    handle()
    return Reply(504, b"timed out")


def lose_response(handle: Callable[[], Reply]) -> Reply:
    handle()
    return DROP


def forward(request: Received, base: str) -> Reply:
    response = HTTP.request(
        request.method, base + request.path, headers=request.headers, content=request.body
    )
    framing = ("content-length", "transfer-encoding")
    headers = {name: value for name, value in response.headers.items() if name not in framing}
    return Reply(response.status_code, response.content, headers)


class Shop(ExitStack):
    """Workers reach the gateway through `front`, where a test can lose a response."""

    def start(self, cluster: Cluster, directory: Path) -> "Shop":
        self.cluster = cluster
        self.orders: dict[str, Order] = {}
        self.front, self.upstream = (self.enter_context(closing(MockUpstream())) for _ in range(2))
        self.front.default, self.upstream.default = self._forward, self._serve

        config = f"""
            [upstreams.shop]
            mode = "transparent"
            unseen_changes = "reject"
            url = "{self.upstream.url}"
            routes = {ROUTES}

            [upstreams.explicit]
            mode = "explicit"
            url = "{self.upstream.url}"
            routes = [{EXPLICIT}]
        """
        self._gateway = Gateway(directory / "gateway", cluster, config)
        self.callback(self._gateway.kill)
        self._gateway.start()

        token = cluster.role("orchestrator").token
        self.client = self.enter_context(ringfence.Client(cluster.urls, token))
        self.directory, self.program = directory, str(cluster.binaries.ringfence)
        own = {"HOME": str(directory), "RINGFENCE_GATEWAY_URL": self.front.url}
        self.env = cluster.cli_env(token) | OFFLINE | NO_SYSTEM_CAS | own
        return self

    def _forward(self, request: Received) -> Reply:
        def send() -> Reply:
            upstream = "explicit" if request.path.endswith("/explicit") else "shop"
            return forward(request, f"{self._gateway.url}/{upstream}")

        faults = self.orders[request.path.split("/")[1]].network_faults
        return faults.pop(0)(send) if faults and request.method != "GET" else send()

    def _serve(self, request: Received) -> Reply:
        order = self.orders[request.path.split("/")[1]]
        if request.method == "GET" and request.path.endswith("/ticket"):
            return Reply(200, f'{{"text": "{order.note}"}}'.encode(), {"Content-Type": "application/json"})
        if request.method in ("GET", "HEAD"):
            return Reply(200, f"note={order.note}.".encode(), {"ETag": order.etag})
        fault = order.service_faults.pop(0) if order.service_faults else no_fault
        return fault(lambda: order.write(request))


class Order:
    """One job and its data. Each fault applies to one write."""

    def __init__(self, shop: Shop, scope: str = "order/{}/**", *others: str, shared: str = "") -> None:
        self.shop, self.name = shop, uuid4().hex
        self._job = self.name
        self._scope: list[str | ringfence.Scope] = [each.format(self.name) for each in (scope, *others)]
        if shared:
            self._scope.append(ringfence.Scope(shared.format(self.name), "shared"))
        self.url = f"{shop.front.url}/{self.name}"
        self.rows: list[str] = []
        self.note = "new"
        self.network_faults: list[Fault] = []
        self.service_faults: list[Fault] = []
        self._replies: dict[str, Reply] = {}
        shop.orders[self.name] = self
        self.assign()

    def assign(self) -> None:
        self.assignment = self.shop.client.assign_job(self._job, self._scope)

    def assign_next(self) -> None:
        """Assign another job on the same data, as for the next turn of a chat."""
        self._job = uuid4().hex
        self.assign()

    @property
    def etag(self) -> str:
        return f'"{self.note}"'

    @property
    def is_finished(self) -> bool:
        return bool(self.shop.client.get_job(self.assignment)["state"] == "finished")

    def write(self, request: Received) -> Reply:
        key = request.headers.get("Idempotency-Key") if request.path.endswith("/rows") else None
        if key in self._replies:
            return self._replies[key]
        if request.headers.get("If-Match", self.etag) != self.etag:
            return Reply(412)
        if status := {"invalid": 422, "missing": 404}.get(request.json().get("action")):
            return Reply(status)

        if request.method == "PUT":
            self.note = request.json()["text"]
        self.rows.append(request.json().get("action", "save"))
        reply = Reply(200, f"row {len(self.rows)} {self.rows[-1]}".encode(), {"ETag": self.etag})
        if key:
            self._replies[key] = reply
        return reply

    def resolve(self, *options: str) -> None:
        """Resolve the last step, as a person would."""
        step = self.shop.client.get_job(self.assignment)["history"][-1]["name"]
        command = [self.shop.program, "job", "resolve", self.name, str(step), "--evidence=checked", *options]
        subprocess.run(command, env=environment(self.shop.env), check=True)
