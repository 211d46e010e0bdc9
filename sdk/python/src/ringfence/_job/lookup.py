"""Asks guarded services which of a job's writes they have."""

import asyncio
import functools
import inspect
import json
import os
import re
from contextlib import closing
from typing import Any, NamedTuple

import httpx

from .._common.green import has_green_threads
from .._common.time import now
from .._keys.route import Parts, RoutingNames, parts_of
from .._lease.freeze import wait_while_frozen
from .._lease.lease import RETRY_S, LeaseState
from .._request.responses import field_of, guard_of, is_http_error
from .._transport.session import TLS_FAILURE, Session
from ..errors import InvalidRequest, Unavailable

PATIENCE_S = 3
# The guard first waits for any open write of an earlier attempt.
TIMEOUT_S = 30


class GuardRecord(NamedTuple):
    """A guard's record of one write. The body is in base64."""

    state: str
    status: int | None
    headers: list[list[str]] | None
    body: str | None


class LookupResult(NamedTuple):
    records: dict[str, GuardRecord]
    is_fenced: bool
    """Whether the route is guarded, and now rejects the grants of earlier attempts."""
    guard: str | None
    parts: Parts
    """The parts of the lookup as it was sent, after the caller's client has added or replaced any."""


class Lookups:
    """`http` is the caller's client, a function from a URL to one, or `None`."""

    def __init__(self, lease: LeaseState, http: Any, names: RoutingNames) -> None:
        self._lease, self.http, self.names = lease, http, names
        if not (http is None or callable(http)):
            self._check_client(http)

    def _check_client(self, http: Any) -> None:
        if not hasattr(http, "request") or (self._lease.blocking and _is_async(http)):
            raise InvalidRequest(
                f"http cannot be a {type(http).__name__} here; pass a client of httpx or httpx2 or a "
                "requests session, and an asynchronous one only to AsyncClient"
            )

    async def send(
        self,
        session: Session,
        target: str,
        parts: Parts,
        keys: list[str],
        responses: bool = False,
        is_patient: bool = True,
    ) -> LookupResult | None:
        """Return `None` if the service does not answer lookups. Raise `Unavailable` if it is unreachable."""
        method, _, url = target.partition(" ")
        lookup = json.dumps({"method": method, "keys": keys, "responses": responses})
        deadline = now() + (PATIENCE_S if is_patient else 0)
        response = await self._send_until(deadline, session, url, parts, lookup)
        if not _is_lookup(response):
            return None

        body = response.json()
        records = {
            key: GuardRecord(*map(each.get, GuardRecord._fields)) for key, each in body["records"].items()
        }
        return LookupResult(
            records, body["fenced"], guard_of(response), parts_of(response.request, self.names)
        )

    async def request(
        self, session: Session, method: str, url: str, headers: dict[str, str], body: bytes, auth: Any
    ) -> None:
        """Send another request with the client that reaches the service."""
        http = self._client_for(session, url)
        if http is None:
            # Unlike `request`, `send` adds no cookie that another job has received.
            plain = _plain_client(os.getpid(), has_green_threads())
            send = functools.partial(plain.send, httpx.Request(method, url, headers=headers, content=body))
        else:
            options = {"content" if hasattr(http, "follow_redirects") else "data": body, **_options(http)}
            send = functools.partial(http.request, method, url, headers=headers, **options)

        if http is not None and _is_async(http):
            await http.request(*send.args, **send.keywords, auth=auth)
        elif session.blocking:
            send(auth=auth)
        else:
            await asyncio.to_thread(send, auth=auth)

    def _client_for(self, session: Session, url: str) -> Any:
        http = self.http(url) if callable(self.http) else self.http
        if http is None:
            return None
        self._check_client(http)
        # A blocking write under an asynchronous lease cannot await the caller's client.
        return None if session.blocking and _is_async(http) else http

    async def _send_until(
        self, deadline: float, session: Session, url: str, parts: Parts, lookup: str
    ) -> Any:
        while True:
            # A guard accepts no lookup with the grant of a frozen lease.
            if await wait_while_frozen(self._lease, session.blocking):
                deadline = now() + PATIENCE_S
            try:
                response = await self._send(session, url, parts, lookup)
            except Exception as error:
                if not is_http_error(error):
                    raise
                # A hook of the caller's client may raise for a status.
                response = getattr(error, "response", None)
                # The message can quote the query, and with it a credential.
                cause = re.sub(r"\?\S+", "", str(error)) or type(error).__name__
                if TLS_FAILURE.search(cause):
                    raise Unavailable(
                        f"failed to look up the job's writes at {url} ({cause}); pass a client with the "
                        "service's certificates to `take` as `http`"
                    ) from None

            if response is not None:
                if not _is_temporary(response):
                    return response
                cause = f"status {response.status_code}"
            if now() >= deadline:
                raise Unavailable(f"failed to look up the job's writes at {url} ({cause}); retry the job")
            await session.io.sleep(RETRY_S)

    async def _send(self, session: Session, url: str, parts: Parts, lookup: str) -> Any:
        headers = {
            **{part.name: part.value for part in parts if not part.is_query},
            "Ringfence-Lookup": lookup,
            "Ringfence-Grant": self._lease.required_grant(),
            "Cache-Control": "no-cache, no-store",
        }
        http = self._client_for(session, url)
        if query := "&".join(part.pair for part in parts if part.is_query):
            url += f"?{query}"

        if http is None:
            send = functools.partial(_get, url, headers)
        else:
            send = functools.partial(http.get, url, headers=headers, **_options(http))
            if "authorization" in headers:
                # The client's own `auth` would replace the write's credential.
                send = functools.partial(send, auth=lambda request: request)
            if _is_async(http):
                return await send()
        return send() if session.blocking else await asyncio.to_thread(send)


def origin_of(url: str) -> str:
    parsed = httpx.URL(url)
    return f"{parsed.scheme}://{parsed.netloc.decode()}"


def url_of(target: str) -> str:
    return target.partition(" ")[2]


def _options(http: Any) -> dict[str, Any]:
    redirects = "follow_redirects" if hasattr(http, "follow_redirects") else "allow_redirects"
    return {"timeout": TIMEOUT_S, redirects: False}


def _is_async(http: Any) -> bool:
    return inspect.iscoroutinefunction(http.request)


def _is_lookup(response: Any) -> bool:
    return bool(response.headers.get("Ringfence-Outcome") == "lookup")


def _is_temporary(response: Any) -> bool:
    status = response.status_code
    if _is_lookup(response):
        return not isinstance(field_of(response, "records"), dict) or field_of(response, "fenced") is None
    if (status >= 499 and status != 501) or status in (408, 429):
        return True
    return status >= 400 and (
        field_of(response, "error") == "grant_expired" or field_of(response, "retryable") is True
    )


@functools.cache
def _plain_client(pid: int, is_green: bool) -> httpx.Client:
    """Return a shared client. Its sockets are unusable after a fork or a monkey patch."""
    return httpx.Client(timeout=TIMEOUT_S)


def _get(url: str, headers: dict[str, str]) -> Any:
    # Unlike `get`, `send` adds no cookie that another job has received.
    http, request = (
        _plain_client(os.getpid(), has_green_threads()),
        httpx.Request("GET", url, headers=headers),
    )
    with closing(http.send(request, stream=True)) as response:
        # A service without lookups responds with the resource, which can be large.
        if _is_lookup(response) or response.is_error:
            response.read()
    return response
