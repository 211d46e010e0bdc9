"""One call for each HTTP library."""

import asyncio
import ssl
from functools import partial
from typing import Any

import httpx
import httpx2
import requests

LOST = (httpx.TransportError, httpx2.TransportError, requests.RequestException)
# No certificate is needed, and loading the system's takes longer than the requests.
NO_CERTIFICATES = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)


def sync_request(library: Any, *args: Any, **options: Any) -> Any:
    with library.Client(follow_redirects=True, verify=NO_CERTIFICATES) as http:
        return http.request(*args, **options)


def async_request(library: Any, *args: Any, **options: Any) -> Any:
    async def send() -> Any:
        async with library.AsyncClient(follow_redirects=True, verify=NO_CERTIFICATES) as http:
            return await http.request(*args, **options)

    return asyncio.run(send())


SENDERS = {
    "httpx": partial(sync_request, httpx),
    "httpx-async": partial(async_request, httpx),
    "httpx2": partial(sync_request, httpx2),
    "httpx2-async": partial(async_request, httpx2),
    "requests": requests.request,
}
