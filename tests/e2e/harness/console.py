"""The console's endpoints, called as its pages call them."""

from dataclasses import dataclass, replace
from typing import Any

import httpx

CSRF_HEADER = {"Ringfence-Console": "1"}
TRANSPORT = httpx.HTTPTransport(limits=httpx.Limits(max_keepalive_connections=0))


@dataclass(frozen=True)
class ConsoleClient:
    """A node and a `Cookie` header. Unlike a browser, it keeps a cookie that the node clears."""

    url: str
    cookie: str = ""

    def at(self, url: str) -> "ConsoleClient":
        return replace(self, url=url)

    def send(self, method: str, path: str, headers: Any = CSRF_HEADER, **options: Any) -> httpx.Response:
        """Send one request with `path` exactly as given. Options go to `httpx.Request`."""
        headers = {**headers, "Cookie": self.cookie} if self.cookie else headers
        extensions = {"target": path.encode(), "timeout": httpx.Timeout(30).as_dict()}
        request = httpx.Request(method, self.url + path, headers=headers, extensions=extensions, **options)
        # An `httpx.Client` would share the cookies that it receives between callers.
        response = TRANSPORT.handle_request(request)
        response.request = request
        response.read()
        return response

    def api(self, method: str, path: str, body: Any = None) -> httpx.Response:
        return self.send(method, f"/ui/api{path}", json=body)

    def try_sign_in(self, token: str) -> httpx.Response:
        return self.send("POST", "/ui/auth/sign-in", json={"token": token})

    def sign_in(self, token: str) -> "ConsoleClient":
        response = self.try_sign_in(token)
        assert response.status_code == httpx.codes.OK, response.text
        return self.with_cookies(response)

    def with_cookies(self, response: httpx.Response) -> "ConsoleClient":
        """Return a client with the cookies that a response sets."""
        pairs = (header.split(";")[0] for header in response.headers.get_list("set-cookie"))
        return replace(self, cookie="; ".join(pair for pair in pairs if not pair.endswith("=")))
