"""Finds the hops of a redirected request, and keeps a write's tokens from following it to another host.

httpx and requests remove only `Authorization` on a redirect, and neither calls `auth=` again.
"""

from typing import Any
from urllib.parse import urljoin, urlsplit

TOKENS = ("Ringfence-Grant", "Ringfence-Approval")


def is_redirect(response: Any) -> bool:
    return response.status_code in (301, 302, 303, 307, 308)


def hops_of(request: Any, response: Any) -> list[Any]:
    """Return the responses since the last send of `request`, in their order.

    httpx shows an `auth=` only the last one. requests calls its hooks for each, without a history.
    """
    hops: list[Any] = []
    for hop in reversed([*response.history, response]):
        hops.insert(0, hop)
        if hop.request is request:
            break
    return hops


def strip_on_redirect(response: Any, **_: Any) -> None:
    """A response hook for requests, which builds the next request from this one."""
    if response.is_redirect:
        target = urljoin(response.url, response.headers["Location"])
        if urlsplit(target)[:2] != urlsplit(response.url)[:2]:
            for name in TOKENS:
                response.request.headers.pop(name, None)


class RedirectTrace:
    """An httpx `trace` extension: the only callback that a request passes on to its redirects.

    It is called just before the headers are written. Its methods also call any earlier extension.
    It also counts the sends, because a transport can retry or fail to connect unseen by `auth=`.
    """

    def __init__(self, request: Any) -> None:
        self._host = request.headers.get("Host", "").encode()
        self._is_secure = request.url.scheme == "https"
        self._earlier = request.extensions.get("trace")
        self.sends = 0
        self._has_failed_to_connect = False

    @property
    def is_unsent(self) -> bool:
        return self._has_failed_to_connect and not self.sends

    def blocking(self, event: str, info: dict[str, Any]) -> None:
        self._observe(event, info)
        if self._earlier:
            self._earlier(event, info)

    async def awaiting(self, event: str, info: dict[str, Any]) -> None:
        self._observe(event, info)
        if self._earlier:
            await self._earlier(event, info)

    def _observe(self, event: str, info: dict[str, Any]) -> None:
        self._has_failed_to_connect |= event.endswith((".connect_tcp.failed", ".start_tls.failed"))
        if not event.endswith(".send_request_headers.started"):
            return
        request = info["request"]
        self.sends += request.method != b"CONNECT"

        # Behind a forward proxy, the URL is the proxy's, and its target is the real URL.
        is_secure = request.url.scheme == b"https" and not request.url.target.startswith(b"http://")
        hosts = [value for name, value in request.headers if name.lower() == b"host"]
        if hosts != [self._host] or (self._is_secure and not is_secure):
            request.headers = [each for each in request.headers if each[0].decode().title() not in TOKENS]


def trace_of(request: Any) -> RedirectTrace | None:
    trace = getattr(getattr(request, "extensions", {}).get("trace"), "__self__", None)
    return trace if isinstance(trace, RedirectTrace) else None
