"""A minimal HTTP client for the cluster API."""

import uuid
from collections.abc import Sequence
from dataclasses import dataclass
from http.cookiejar import CookieJar, DefaultCookiePolicy
from typing import Any
from urllib.parse import urlencode

import httpx

from .wait import wait_until

# Without keep-alive, no request is sent on a connection to a process that has since restarted.
# Cookies ignore ports, so one that a server has set would reach the servers of all later tests.
HTTP = httpx.Client(
    timeout=30,
    trust_env=False,
    limits=httpx.Limits(max_keepalive_connections=0),
    cookies=CookieJar(DefaultCookiePolicy(allowed_domains=[])),
)


@dataclass(frozen=True)
class Api:
    """One credential and the nodes to use it with."""

    urls: Sequence[str]
    token: str
    http: httpx.Client = HTTP

    @property
    def headers(self) -> dict[str, str]:
        return {"Authorization": f"Bearer {self.token}"}

    def at(self, *urls: str) -> "Api":
        """Return the same credential for other nodes."""
        return Api(urls, self.token, self.http)

    def request(self, method: str, path: str, body: Any = None, key: str | None = None) -> httpx.Response:
        """Send one request to the first node. A `bytes` body is sent as is; any other is encoded as JSON."""
        headers, url = self.headers, self.urls[0] + path
        if method != "GET":
            headers["Idempotency-Key"] = f'"{key or uuid.uuid4()}"'
        if isinstance(body, bytes):
            headers["Content-Type"] = "application/json"
            return self.http.request(method, url, headers=headers, content=body)
        return self.http.request(method, url, headers=headers, json=body)

    def send(self, method: str, path: str, body: Any = None, key: str | None = None) -> httpx.Response:
        """Retry across the nodes with one idempotency key until a response is not a 503."""
        if (method, path, key) == ("POST", "/v1/tokens", None):
            return wait_until("a token is issued with its secret", lambda: self._create_token(body))
        key = key or str(uuid.uuid4())

        def attempt() -> httpx.Response | None:
            for url in self.urls:
                try:
                    response = self.at(url).request(method, path, body, key)
                except httpx.TransportError:
                    continue
                if response.status_code != httpx.codes.SERVICE_UNAVAILABLE:
                    return response
            return None

        return wait_until(f"a node serves {method} {path}", attempt)

    def _create_token(self, body: Any) -> httpx.Response | None:
        """Return `None` if the first response was lost, because its replay has no secret."""
        response = self.send("POST", "/v1/tokens", body, str(uuid.uuid4()))
        if not response.is_success or response.json()["secret"]:
            return response
        # Tests find a token by its name.
        self.call("DELETE", f"/v1/tokens/{response.json()['id']}")
        return None

    def call(self, method: str, path: str, body: Any = None, key: str | None = None) -> Any:
        """Like `send`, but assert success and return the JSON body."""
        response = self.send(method, path, body, key)
        assert response.is_success, f"{method} {path}: {response.status_code} {response.text}"
        return response.json() if response.content else None

    def items(self, path: str, **parameters: Any) -> list[Any]:
        """Return the items of all pages of a list."""
        items: list[Any] = []
        while True:
            page = self.call("GET", f"{path}?{urlencode(parameters)}")
            items += page["items"]
            if page["next_cursor"] is None:
                return items
            assert page["next_cursor"] != parameters.get("cursor"), f"the cursor of {path} does not advance"
            parameters["cursor"] = page["next_cursor"]

    def start(self, operation: Any) -> Any:
        """Start a run's operation, under that run's lease on its resource."""
        holders = self.call("GET", f"/v1/resources/{operation['resource']}")["holders"]
        lease = next(holder["lease"] for holder in holders if holder["run"] == operation["run"])
        return self.call("POST", f"/v1/operations/{operation['id']}/start", {"lease": lease})

    def acquire(self, scope: str, mode: str = "exclusive", key: str | None = None, **fields: Any) -> Any:
        """Acquire a lease on one scope. Requires a run credential."""
        body = {"write_set": [{"scope": scope, "mode": mode}], "ttl_ms": 300_000, **fields}
        return self.call("POST", "/v1/leases", body, key)
