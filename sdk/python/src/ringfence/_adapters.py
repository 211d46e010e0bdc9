"""`auth=` objects. httpx uses their flow methods, and requests calls them."""

import asyncio
import time
from collections.abc import AsyncGenerator, Generator
from typing import Any
from urllib.parse import urljoin, urlsplit

import httpx

from ._attempt import Attempt, current_attempt
from ._handles import AsyncRun, BaseLease, Run
from ._session import key_header, new_key
from ._time import Duration, now, seconds
from ._view import LeaseView

READS = ("GET", "HEAD", "OPTIONS")
RESEND_INTERVAL_S = 0.5


def _ensure_key(request: Any) -> None:
    if "Idempotency-Key" not in request.headers:
        request.headers.update(key_header(new_key()))


class GuardAuth(httpx.Auth):
    """Adds a lease's latest grant and an idempotency key to writes, or raises `LeaseLost`.

    Without an argument, it adds the headers of the run-once function that sends the request.
    """

    def __init__(self, source: LeaseView | Attempt | None = None) -> None:
        self._source = source

    def _authorize(self, request: Any) -> None:
        if request.method not in READS:
            request.headers.update((self._source or current_attempt()).headers())
            _ensure_key(request)

    def auth_flow(self, request: httpx.Request) -> Generator[httpx.Request, httpx.Response, None]:
        self._authorize(request)
        yield request

    def __call__(self, request: Any) -> Any:
        self._authorize(request)
        request.register_hook("response", _strip_on_redirect)
        return request


def _strip_on_redirect(response: Any, **_: Any) -> None:
    """Keep requests from forwarding the tokens to another origin."""
    if response.is_redirect:
        target = urljoin(response.url, response.headers["Location"])
        if urlsplit(target)[:2] != urlsplit(response.url)[:2]:
            for name in ("Ringfence-Grant", "Ringfence-Approval"):
                response.request.headers.pop(name, None)


class GatewayAuth(httpx.Auth):
    """Adds the credential of a run, or of a lease's run, and an idempotency key.

    For up to `wait`, it resends a request that is waiting for an approver or for another write.
    """

    def __init__(self, source: Run | AsyncRun | BaseLease, *, wait: Duration = 0) -> None:
        self._run = source._state.run if isinstance(source, BaseLease) else source._state
        self._wait_s = seconds("wait", wait)

    def _authorize(self, request: Any) -> None:
        request.headers["Authorization"] = f"Bearer {self._run.session.token}"
        # Reads need a key too if the upstream has `approval = "every_call"`.
        _ensure_key(request)

    def _delay_s(self, response: Any, started: float) -> float:
        """Return the time until the next resend, or 0 if the response is final."""
        if response.headers.get("Ringfence-Error") not in ("approval_pending", "operation_in_progress"):
            return 0
        asked = response.headers.get("Retry-After", "")
        delay_s = max(int(asked) if asked.isdecimal() else 0, RESEND_INTERVAL_S)
        return max(min(delay_s, started + self._wait_s - now()), 0)

    def sync_auth_flow(self, request: httpx.Request) -> Generator[httpx.Request, httpx.Response, None]:
        self._authorize(request)
        request.read()
        started = now()
        while delay_s := self._delay_s((yield request), started):
            time.sleep(delay_s)

    async def async_auth_flow(self, request: httpx.Request) -> AsyncGenerator[httpx.Request, httpx.Response]:
        self._authorize(request)
        await request.aread()
        started = now()
        while delay_s := self._delay_s((yield request), started):
            await asyncio.sleep(delay_s)

    def __call__(self, request: Any) -> Any:
        self._authorize(request)
        if isinstance(request.body, bytes | str | None):
            request.register_hook("response", self._resend)
        return request

    def _resend(self, response: Any, **options: Any) -> Any:
        started = now()
        while delay_s := self._delay_s(response, started):
            response.close()
            time.sleep(delay_s)
            response = response.connection.send(response.request, **options)
        return response
