"""A transparent upstream, and clients that send only a credential."""

import socket
import uuid
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import httpx

from approvals.rules.tenant import Run, Tenant
from harness import wait_until
from harness.gateway import Gateway, MockUpstream

from ..http_support import BEARER, SECRET, operation_id

FILES = {"secret": f"{SECRET}\n"}
SETTLES = "settle_ms = 500"
STALE = (412, "stale_version")
HELD = (503, "write_set_conflict")
NOT_ALLOWED = (403, "outside_allowance")
MIB = 1 << 20


def route(method: str, path: str, *options: str, resource: str = "", upstream: str = "api") -> str:
    """Return a route below `/{space}`. By default, its resource is its path."""
    resource = resource or path.replace("{*", "{")
    lines = [
        f"[[upstreams.{upstream}.routes]]",
        f'method = "{method}"',
        f'path = "/{{space}}{path}"',
        f'resource = "{{space}}{resource}"',
        f'action = "{method.lower()}"',
        *options,
    ]
    return "\n".join(lines) + "\n"


def upstream_table(url: str, options: str = "", name: str = "api") -> str:
    return f'[upstreams.{name}]\nmode = "transparent"\nurl = "{url}"\nauth = {BEARER}\n{options}\n'


ALSO = """also = [
    { resource = "{space}/files/{/ids/*}" },
    { resource = "{space}/files/{/template}", kind = "read", optional = true },
]"""
ROUTES = "".join(
    [
        *(route(method, "/files/{*name}") for method in ("GET", "PROPFIND")),
        *(route(method, "/files/{*name}", SETTLES) for method in ("PUT", "MOVE")),
        route("GET", "/tickets"),
        route("POST", "/tickets", "creates = true"),
        route("PUT", "/settings", "repeatable = true", SETTLES),
        # Without `settle_ms`, an unknown write blocks until it is resolved.
        route("PUT", "/manual"),
        route("POST", "/batch", ALSO),
        route("PUT", "/by-field", resource="/files/{/name}"),
    ]
)


def api_config(url: str, options: str = "", top: str = "") -> str:
    """`top` and `options` are TOML for the gateway and the upstream."""
    return f"{top}\n{upstream_table(url, options)}{ROUTES}"


@dataclass(frozen=True)
class Site:
    """Replicas in front of a mock. Paths and resources are relative to `space`, which isolates a test."""

    tenant: Tenant
    upstream: MockUpstream
    replicas: Sequence[Gateway]
    space: str = field(default_factory=lambda: f"s{uuid.uuid4().hex[:8]}")
    runs: list[Run] = field(default_factory=list)

    def client(self, replica: int = 0, **fields: Any) -> "Client":
        """Return a new run without a lease."""
        self.runs.append(run := Run(self.tenant, **fields))
        return Client(self, self.replicas[replica], run)

    def id(self, path: str) -> str:
        """Return the resource ID or the scope of a path."""
        return self.space + path

    def operation(self, response: httpx.Response) -> Any:
        return self.tenant.auditor.call("GET", f"/v1/operations/{operation_id(response)}")

    def operations(self) -> list[Any]:
        return [each for run in self.runs for each in self.tenant.auditor.items("/v1/operations", run=run.id)]

    def wait_for_state(self, state: str) -> Any:
        """Wait until an operation has this state, and return it."""
        return wait_until(
            f"an operation is {state}", lambda: [each for each in self.operations() if each["state"] == state]
        )[0]

    def wait_until_settled(self, response: httpx.Response) -> None:
        wait_until("the write has settled", lambda: self.operation(response).get("is_settled"))

    def resolve(self, response: httpx.Response, state: str) -> None:
        body = {"state": state, "evidence": "checked the upstream"}
        self.tenant.approver.call("POST", f"/v1/operations/{operation_id(response)}/resolve", body)

    def bodies(self) -> list[bytes]:
        """Return the bodies of the writes that reached the upstream, in order."""
        return [request.body for request in self.upstream.writes]


@dataclass(frozen=True)
class Client:
    """A run and the replica that it uses. It sends no key and no version unless a test adds one."""

    site: Site
    gateway: Gateway
    run: Run

    def at(self, replica: int) -> "Client":
        return replace(self, gateway=self.site.replicas[replica])

    def path(self, path: str) -> str:
        return f"/api/{self.site.space}{path}"

    def send(
        self, method: str, path: str, body: Any = None, headers: Mapping[str, str] | None = None
    ) -> httpx.Response:
        return self.gateway.request(self.run.api, method, self.path(path), body, "", headers)

    def get(self, path: str) -> httpx.Response:
        return self.send("GET", path)

    def put(self, path: str, body: Any = b"x", headers: Mapping[str, str] | None = None) -> httpx.Response:
        return self.send("PUT", path, body, headers)

    def post(self, path: str, body: Any = b"x", headers: Mapping[str, str] | None = None) -> httpx.Response:
        return self.send("POST", path, body, headers)

    def send_raw(self, method: str, path: str, *headers: str, body: bytes = b"") -> httpx.Response:
        return self.gateway.send_raw(self.run.api, method, self.path(path), *headers, body=body)

    def begin(self, method: str, path: str, body: bytes = b"x", length: int | None = None) -> socket.socket:
        """Send a request without waiting for its response. With `length`, the body stays incomplete."""
        url = httpx.URL(self.gateway.url)
        lines = [
            f"{method} {self.path(path)} HTTP/1.1",
            f"Host: {url.netloc.decode()}",
            f"Authorization: Bearer {self.run.api.token}",
            f"Content-Length: {length or len(body)}",
        ]
        connection = socket.create_connection((url.host, url.port), timeout=30)
        connection.sendall("\r\n".join(lines).encode() + b"\r\n\r\n" + body)
        return connection

    def acquire(self, path: str) -> Any:
        return self.run.api.acquire(self.site.id(path), "exclusive")


def disconnect(connection: socket.socket) -> None:
    """Give up on a request, and wait until the gateway has noticed and closed its side."""
    with connection:
        connection.shutdown(socket.SHUT_WR)
        while connection.recv(65536):
            pass


def key(value: str) -> dict[str, str]:
    return {"Idempotency-Key": value}
