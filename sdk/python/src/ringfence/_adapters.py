"""`auth=` objects. httpx and httpx2 use their flow methods, and requests calls them."""

from collections.abc import AsyncGenerator, Generator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import httpx

from ._attempt import Attempt, current_attempt
from ._gateway import Gateway, PreparedProbe
from ._handles import AsyncRun, BaseLease, Run
from ._redirects import RedirectTrace, strip_on_redirect
from ._resends import Resends
from ._session import key_header, new_key
from ._time import Duration, seconds
from ._view import LeaseView

READS = ("GET", "HEAD", "OPTIONS")


def _httpx2_auth() -> type:
    """Return the base class that httpx2 requires of an `auth=` with flow methods."""
    try:
        import httpx2
    except ImportError:
        return object
    # After `httpx2.alias_httpx()`, the two are one module.
    return object if httpx2 is httpx else httpx2.Auth


if TYPE_CHECKING:

    class _Httpx2Auth: ...

else:
    _Httpx2Auth = _httpx2_auth()


def _ensure_key(request: Any) -> None:
    if "Idempotency-Key" not in request.headers:
        request.headers.update(key_header(new_key()))


class GuardAuth(httpx.Auth, _Httpx2Auth):
    """An `auth=` for httpx, httpx2 and requests that authorizes writes to a guarded service.

    It adds the latest grant to each write, and a random `Idempotency-Key` if the write has none. After a
    loss, a write raises `LeaseLost` and is not sent. GET, HEAD and OPTIONS requests are left as they are.

    A redirect to another host, or from HTTPS to HTTP, gets neither the grant nor the approval statement.
    With httpx and httpx2, this needs a transport that supports the `trace` extension, as their own HTTP
    transports do. With any other transport, leave `follow_redirects` off.

    Args:
        source: The lease or attempt whose headers to add. Default: the attempt of the run-once function
            that sends the request.
    """

    def __init__(self, source: LeaseView | Attempt | None = None) -> None:
        self._source = source

    def _authorize(self, request: Any) -> None:
        if request.method not in READS:
            request.headers.update((self._source or current_attempt()).headers())
            _ensure_key(request)

    def auth_flow(self, request: httpx.Request) -> Generator[httpx.Request, httpx.Response, None]:
        """Add the headers to an httpx request."""
        self._authorize(request)
        yield request

    def sync_auth_flow(self, request: httpx.Request) -> Generator[httpx.Request, httpx.Response, None]:
        """Authorize a request of an httpx `Client`."""
        request.extensions["trace"] = RedirectTrace(request).blocking
        return super().sync_auth_flow(request)

    def async_auth_flow(self, request: httpx.Request) -> AsyncGenerator[httpx.Request, httpx.Response]:
        """Authorize a request of an httpx `AsyncClient`."""
        request.extensions["trace"] = RedirectTrace(request).awaiting
        return super().async_auth_flow(request)

    def __call__(self, request: Any) -> Any:
        self._authorize(request)
        request.register_hook("response", strip_on_redirect)
        return request


class GatewayAuth(httpx.Auth, _Httpx2Auth):
    """An `auth=` for httpx, httpx2 and requests that calls a gateway with a run's credential.

    By default, it adds a random `Idempotency-Key` to a request that has none. A request to any origin other
    than the gateway raises `ConfigurationError` and is not sent.

    If neither `url` nor `RINGFENCE_GATEWAY_URL` is set, the run's gateway is the first origin that responds
    like one to a request without the credential. A hostile server can imitate that response, so set the URL
    if a model or a user chooses the addresses.

    Args:
        source: The run, or one of its leases.
        url: The gateway, or a list of its replicas. Only the scheme, host and port are compared.
            Default: `RINGFENCE_GATEWAY_URL`.
        wait: Time for which to resend a request that awaits approval, another write, a lease or a leader,
            under the same key. The last response is then returned. A streamed body is read into memory first.
        add_key: Whether to add the random key. Turn it off for an upstream in transparent mode if your code
            or a library retries requests. The gateway recognizes a retry that has no key, but takes one with
            a new key for another write.
    """

    def __init__(
        self,
        source: Run | AsyncRun | BaseLease,
        *,
        url: str | Sequence[str] | None = None,
        wait: Duration = 0,
        add_key: bool = True,
    ) -> None:
        self._run = source._state.run if isinstance(source, BaseLease) else source._state
        self._gateway = Gateway(self._run, url)
        self._wait_s = seconds("wait", wait)
        self._adds_key = add_key

    def _authorize(self, request: Any) -> None:
        request.headers["Authorization"] = f"Bearer {self._run.session.token}"
        # Reads need a key too if the upstream has `approval = "every_call"`.
        if self._adds_key:
            _ensure_key(request)

    def sync_auth_flow(self, request: httpx.Request) -> Generator[httpx.Request, httpx.Response, None]:
        """Authorize a request of an httpx `Client`."""
        for probe in self._gateway.probes(request):
            response = yield probe
            response.read()
            self._gateway.examine(probe, response)
        self._authorize(request)
        request.read()
        resends = Resends(self._run, self._wait_s)
        while resends.follow(response := (yield request)):
            response.read()
            resends.pause(response)

    async def async_auth_flow(self, request: httpx.Request) -> AsyncGenerator[httpx.Request, httpx.Response]:
        """Authorize a request of an httpx `AsyncClient`."""
        for probe in self._gateway.probes(request):
            response = yield probe
            await response.aread()
            self._gateway.examine(probe, response)
        self._authorize(request)
        await request.aread()
        resends = Resends(self._run, self._wait_s)
        while resends.follow(response := (yield request)):
            await response.aread()
            await resends.async_pause(response)

    def __call__(self, request: Any) -> Any:
        is_known = self._gateway.is_known(request.url)
        if self._wait_s:
            _buffer(request)
        if is_known:
            self._authorize(request)
        else:
            probe = PreparedProbe(self._gateway, request)
            request.register_hook("response", partial(self._send_after, probe))
        request.register_hook("response", self._resend)
        return request

    def _send_after(self, probe: PreparedProbe, response: Any, **options: Any) -> Any:
        if not probe.restore(response):
            return response
        self._authorize(response.request)
        return response.connection.send(response.request, **options)

    def _resend(self, response: Any, **options: Any) -> Any:
        resends = Resends(self._run, self._wait_s)
        while resends.follow(response):
            with response:
                resends.pause(response)
            response = response.connection.send(response.request, **options)
        return response


def _buffer(request: Any) -> None:
    """Replace the streamed body of a prepared request with one that can be sent again."""
    if not isinstance(body := request.body, bytes | bytearray | str | None):
        chunks = [body.read()] if hasattr(body, "read") else body
        request.body = b"".join(chunk.encode() if isinstance(chunk, str) else chunk for chunk in chunks)
        request.headers["Content-Length"] = str(len(request.body))
        request.headers.pop("Transfer-Encoding", None)
