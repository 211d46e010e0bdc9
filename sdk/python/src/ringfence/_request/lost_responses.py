"""Resends the write of a function of `retry_on_conflict` until it has a response.

Neither httpx nor requests tells an `auth=` of a transport error. So the method with which the caller's client
sends one request is wrapped, on that client only. The resends then have its connections, certificates and
proxies, and its hooks and the function see a single response. Any other request passes straight through.
"""

import sys
import traceback
from contextlib import aclosing, closing
from typing import Any

from .._common.dual import block
from .._common.io import has_running_loop
from .._common.log import log
from .._lease.freeze import wait_while_frozen
from .._values.hints import lineage
from .backoff import backoff_s, pause
from .bodies import is_repeatable
from .evidence import note_earlier_send
from .exchange import KEY, Exchange, exchange_of, key_of
from .grants import GRANT, may_need_renewal, renew_grant
from .invocation import InvokedWrite, refuse_late_write
from .mcp_client import failing_one_call
from .redirects import trace_of
from .responses import code_of, is_gateway_read, is_http_error
from .verdict import verdict_of

MAX_RESENDS = 8
_MIN_PAUSE_S = 0.1
_EXTENSION = "ringfence_invoked"
_NOT_CONNECTED = (".ConnectError", ".ConnectTimeout", ".PoolTimeout", ".ConnectTimeoutError")


def resend_if_lost(request: Any, exchange: Exchange) -> None:
    """Wrap the client that has called an `auth=`. Neither library passes it to one."""
    is_httpx = hasattr(request, "extensions")
    if is_httpx:
        request.extensions[_EXTENSION] = exchange

    for frame, _ in traceback.walk_stack(sys._getframe()):
        name, module = frame.f_code.co_name, frame.f_globals.get("__name__")
        if is_httpx and name == "_send_handling_auth":
            client = frame.f_locals["self"]
            kind = _AsyncHttpxSend if hasattr(client, "aclose") else _HttpxSend
            return _wrap(client, "_send_single_request", kind)
        if not is_httpx and (name, module) == ("prepare_request", "requests.sessions"):
            return _wrap(frame.f_locals["self"].get_adapter(request.url), "send", _RequestsSend)
    log.debug("%s cannot be resent, because its client is unknown", exchange.invoked)
    if is_httpx and exchange.invoked:
        exchange.invoked.is_sent = True


def _wrap(owner: Any, method: str, kind: "type[_Send]") -> None:
    if not isinstance(vars(owner).get(method), _Send):
        setattr(owner, method, kind(owner, method))


class _Send:
    def __init__(self, owner: Any, method: str) -> None:
        self._owner, self._method, self._replaced = owner, method, vars(owner).get(method)

    def _send(self, *args: Any, **options: Any) -> Any:
        if self._replaced:
            return self._replaced(*args, **options)
        # Instrumentation and mocks can patch the class at any time.
        return getattr(type(self._owner), self._method)(self._owner, *args, **options)

    async def _send_once(self, request: Any, write: InvokedWrite, options: dict[str, Any]) -> Any:
        """Send the request once, and read its response, which can be truncated."""
        raise NotImplementedError

    def _is_unsent(self, error: Exception) -> bool:
        return any(name.endswith(_NOT_CONNECTED) for name in lineage(type(error)))

    async def _until_answered(
        self, request: Any, exchange: Exchange, options: dict[str, Any], blocking: bool
    ) -> Any:
        write = exchange.invoked
        assert write
        while True:
            # In this order, an invocation that is just ending either sees the write or stops it.
            write.is_sent, write.response, sends = True, None, _sends_of(request)
            if not write.invocation.is_running:
                refuse_late_write()
            response, cause = None, None
            try:
                response = await self._send_once(request, write, options)
            except Exception as error:
                if not is_http_error(error):
                    raise
                if not write.is_lost and _sends_of(request) == sends and self._is_unsent(error):
                    write.is_sent = False
                    raise
                cause = error
            finally:
                write.key = key_of(request) if KEY in request.headers else ""

            if response is not None:
                write.is_lost |= _has_retried(request, response, sends)
                if not _is_inconclusive(response, write, exchange.waits_itself):
                    note_earlier_send(response, write.is_lost)
                    write.response = response
                    return response

            write.is_lost = True
            if write.resends == MAX_RESENDS or not (write.key and is_repeatable(request)):
                raise write.unknown() from cause
            await _prepare_resend(request, response, exchange, write, blocking)


async def _prepare_resend(
    request: Any, response: Any, exchange: Exchange, write: InvokedWrite, blocking: bool
) -> None:
    write.resends += 1
    log.debug("%s has no conclusive response, and is sent again", write)
    lease = exchange.lease or write.invocation.lease
    if response is not None and may_need_renewal(request, response):
        await renew_grant(lease, request, response, blocking)
    await pause(lease, max(backoff_s(write.resends), _MIN_PAUSE_S), blocking)
    await wait_while_frozen(lease, blocking)

    # A redirect to another host has dropped the grant.
    if (grant := lease.grant()) and GRANT in request.headers:
        request.headers[GRANT] = grant
    exchange.expect_resend()


def _is_inconclusive(response: Any, write: InvokedWrite, waits_itself: bool) -> bool:
    if waits_itself and code_of(response) == "operation_in_progress":
        return False
    return verdict_of(response, "lost" if write.is_lost else "none").needs_resend


def _sends_of(request: Any) -> int:
    trace = trace_of(request)
    return trace.sends if trace else 0


def _has_retried(request: Any, response: Any, earlier_sends: int) -> bool:
    """Return whether the caller's transport has itself sent the request more than once."""
    retries = getattr(getattr(response, "raw", None), "retries", None)
    return _sends_of(request) > earlier_sends + 1 or bool(retries and retries.history)


def _may_stream(response: Any, write: InvokedWrite) -> bool:
    return write.is_gateway and is_gateway_read(response)


def _invoked_exchange(request: Any, exchange: Exchange | None) -> Exchange | None:
    """A GET that follows a redirect inherits the headers and extensions of the write."""
    return exchange if exchange and exchange.invoked and exchange.invoked.method == request.method else None


def _open_exchange(request: Any) -> Exchange | None:
    exchange = _invoked_exchange(request, request.extensions.get(_EXTENSION))
    return exchange if exchange and exchange.invoked and exchange.invoked.is_in_progress() else None


class _HttpxSend(_Send):
    def __call__(self, request: Any) -> Any:
        if not (exchange := _open_exchange(request)):
            return self._send(request)
        return block(self._until_answered(request, exchange, {}, blocking=True))

    async def _send_once(self, request: Any, write: InvokedWrite, options: dict[str, Any]) -> Any:
        response = self._send(request)
        if not _may_stream(response, write):
            with closing(response):
                response.read()
        return response


class _AsyncHttpxSend(_Send):
    async def __call__(self, request: Any) -> Any:
        if not (exchange := _open_exchange(request)):
            return await self._send(request)
        with failing_one_call(request):
            return await self._until_answered(request, exchange, {}, blocking=not has_running_loop())

    async def _send_once(self, request: Any, write: InvokedWrite, options: dict[str, Any]) -> Any:
        response = await self._send(request)
        if not _may_stream(response, write):
            async with aclosing(response):
                await response.aread()
        return response


class _RequestsSend(_Send):
    def __call__(self, request: Any, *args: Any, **options: Any) -> Any:
        if args or not (exchange := _invoked_exchange(request, exchange_of(request))):
            return self._send(request, *args, **options)
        return block(self._until_answered(request, exchange, options, blocking=True))

    async def _send_once(self, request: Any, write: InvokedWrite, options: dict[str, Any]) -> Any:
        response = self._send(request, **options)
        if not _may_stream(response, write):
            response.content  # noqa: B018 (raises if the body is truncated)
        return response

    def _is_unsent(self, error: Exception) -> bool:
        # With its own retries, urllib3 reports only the last failure.
        reason = getattr(error.args[0], "reason", None) if error.args else None
        has_retries = getattr(getattr(self._owner, "max_retries", None), "total", None) != 0
        return not has_retries and isinstance(reason, Exception) and super()._is_unsent(reason)
