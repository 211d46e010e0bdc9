"""Keeps a write's tokens from following a redirect to another host.

httpx and requests remove only `Authorization` on a redirect, and neither calls `auth=` again.
"""

from typing import Any
from urllib.parse import urljoin, urlsplit

TOKENS = ("Ringfence-Grant", "Ringfence-Approval")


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
    """

    def __init__(self, request: Any) -> None:
        self._host = request.headers.get("Host", "").encode()
        self._is_secure = request.url.scheme == "https"
        self._earlier = request.extensions.get("trace")

    def blocking(self, event: str, info: dict[str, Any]) -> None:
        self._strip(event, info)
        if self._earlier:
            self._earlier(event, info)

    async def awaiting(self, event: str, info: dict[str, Any]) -> None:
        self._strip(event, info)
        if self._earlier:
            await self._earlier(event, info)

    def _strip(self, event: str, info: dict[str, Any]) -> None:
        if not event.endswith(".send_request_headers.started"):
            return
        request = info["request"]
        # Behind a forward proxy, the URL is the proxy's, and its target is the real URL.
        is_secure = request.url.scheme == b"https" and not request.url.target.startswith(b"http://")
        hosts = [value for name, value in request.headers if name.lower() == b"host"]
        if hosts != [self._host] or (self._is_secure and not is_secure):
            request.headers = [each for each in request.headers if each[0].decode().title() not in TOKENS]
