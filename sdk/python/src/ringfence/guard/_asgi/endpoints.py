"""An endpoint in front of the route or the mounted application that serves a path."""

import functools
import math
from collections.abc import Callable
from typing import Any

import anyio
from anyio import from_thread, to_thread
from starlette import requests, responses
from starlette.applications import Starlette
from starlette.datastructures import Headers
from starlette.routing import Match, Mount
from starlette.routing import Route as StarletteRoute
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from ...errors import ConfigurationError
from .._common.messages import Request, Response, problem_response
from .._common.rejection import Rejection
from .._database.lenders import lender_of, require_database, source_of
from .._database.loans import current_loan
from .._database.tags import request_tag, tagging_tasks
from .._guard import Guard
from .._route.operations import Operations
from .._route.route import Route
from .._web.endpoints import OperationEndpoint, for_retry
from .._web.screening import SCREENING
from . import app as asgi
from .lookups import Flatten

# The key in a scope that sends a request on to the application's own route.
_PASSED = "ringfence.passed"
_RESPONSE_TIMEOUT_S = 30
# Each holds a connection. A synchronous resolver would block the event loop if SQLAlchemy's 15 were in use.
_MAX_THREADS = 10


class EndpointRoute(StarletteRoute):
    """Comes first among an application's routes, and passes each request to the next one that matches."""

    def __init__(
        self,
        guard: Guard,
        app: Starlette,
        path: str,
        operations: Operations,
        flatten: Flatten,
        *,
        prefix: str,
        database: Any,
        max_body_bytes: int,
    ) -> None:
        require_database(database)
        declared = OperationEndpoint(guard, operations, prefix, app, database, max_body_bytes)
        declared.attach(view := _View(declared, app, flatten))
        super().__init__(path, view, include_in_schema=False)

    def matches(self, scope: Scope) -> tuple[Match, Scope]:
        return (Match.NONE, {}) if _PASSED in scope else super().matches(scope)


def around(app: ASGIApp) -> tuple[Starlette, ASGIApp]:
    """Return a Starlette application with a bare one in it, and the application to serve."""
    outer = Starlette(routes=[Mount("", app)])

    async def serve(scope: Scope, receive: Receive, send: Send) -> None:
        await (app if scope["type"] == "lifespan" else outer)(scope, receive, send)

    return outer, serve


class _View:
    def __init__(self, declared: OperationEndpoint, app: Starlette, flatten: Flatten) -> None:
        self._declared, self._app, self._flatten = declared, app, flatten

    @functools.cached_property
    def _threads(self) -> anyio.CapacityLimiter:
        """A write's thread waits for its handler, which may need one of the usual threads."""
        return anyio.CapacityLimiter(_MAX_THREADS)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        declared, native = self._declared, requests.Request(scope, receive)
        is_agents, account = declared.caller(native, scope.get(SCREENING))
        if not is_agents:
            return await self._pass_on(scope, receive, send)

        try:
            request = await self._read(native, account)
            route = declared.admit(request, scope.get(SCREENING), scope)
        except Rejection as rejection:
            return await asgi.to_native(problem_response(rejection))(scope, receive, send)

        if route:
            request.declared.is_shared = asgi.is_shared(scope, self._flatten, route)
            response = for_retry(request, await self._write(route, request))
            return await asgi.to_native(response)(scope, receive, send)

        receive = _with_body(request.body, receive)
        # An unguarded operation has ended its tag, and a GET can be a stream that only its client ends.
        is_read = (tag := request_tag()) and tag.applies() and request.method == "POST"
        await (self._serve_read(request, receive, send) if is_read else self._pass_on(scope, receive, send))

    async def _serve_read(self, request: Request, receive: Receive, send: Send) -> None:
        """Keep the tag until the response is complete, because a tool can outlive a disconnect."""
        starts_session = self._declared.operations._starts_session(request)
        with tagging_tasks() as release:

            async def send_and_release(message: Message) -> None:
                await send(message)
                is_last = message["type"] == "http.response.body" and not message.get("more_body")
                if is_last and not starts_session:
                    release()

            await self._pass_on(request.native.scope, receive, send_and_release)

    async def _pass_on(self, scope: Scope, receive: Receive, send: Send) -> None:
        scope[_PASSED] = True
        try:
            await self._app.router(scope, receive, send)
        finally:
            del scope[_PASSED]

    async def _read(self, native: requests.Request, account: str | None) -> Request:
        body = bytearray()
        async for chunk in native.stream():
            body += chunk
            self._declared.require_size(len(body))
        native = requests.Request(native.scope, _with_body(bytes(body), anyio.sleep_forever))
        request = await asgi.read_request(native, form=False)
        request.account = account
        return request

    async def _write(self, route: Route, request: Request) -> Response:
        declared, guard = self._declared, self._declared.guard
        lender = lender_of(source_of(declared.database, request.native))

        async def handle(db: Any) -> Response:
            return await declared.handle(lambda: self._respond(request), lender.lend(db))

        def execute() -> Response:
            with lender.connect() as db:
                return guard.execute(db, route, request, lambda _: from_thread.run(handle, db))

        if not lender.is_async:
            return await to_thread.run_sync(execute, limiter=self._threads)
        async with lender.connect() as db:
            return await guard.execute_async(db, route, request, lambda _: handle(db))

    async def _respond(self, request: Request) -> Response:
        """Run the application to its end, because a dependency can still commit after the response."""
        scope = request.native.scope
        # `failed` and the search for credentials need the plain body.
        scope = {**scope, "headers": [pair for pair in scope["headers"] if pair[0] != b"accept-encoding"]}

        # A server would cancel the handler if it saw a disconnect, but the retry needs its response.
        receive = _with_body(request.body, anyio.sleep_forever)
        with anyio.CancelScope() as cancel_scope:
            buffer = _Buffer(cancel_scope, self._declared.operations._stream_check())
            await self._pass_on(scope, receive, buffer.send)

        response = buffer.response()
        if loan := current_loan():
            await loan.wait_for_borrower()
        return response


def _with_body(body: bytes, then: Callable[[], Any]) -> Receive:
    pending: list[Message] = [{"type": "http.request", "body": body, "more_body": False}]

    async def receive() -> Message:
        message: Message = pending.pop() if pending else await then()
        return message

    return receive


class _Buffer:
    """Holds a write's response until the commit, and cancels a handler whose response cannot end."""

    def __init__(self, cancel_scope: anyio.CancelScope, check_stream: Callable[[bytes], None]) -> None:
        self._cancel_scope, self._check_stream = cancel_scope, check_stream
        self._status, self._headers, self._body = 500, Headers(), bytearray()
        self._is_complete = False
        self._rejection: Rejection | None = None

    async def send(self, message: Message) -> None:
        if message["type"] == "http.response.start":
            self._status, self._headers = message["status"], Headers(raw=[*message.get("headers", ())])
            self._cancel_scope.deadline = anyio.current_time() + _RESPONSE_TIMEOUT_S
        elif message["type"] == "http.response.body" and not self._rejection:
            self._add(message.get("body", b""))
            self._is_complete = not message.get("more_body")
            if self._is_complete:
                self._cancel_scope.deadline = math.inf

    def _add(self, chunk: bytes) -> None:
        self._body += chunk
        try:
            if self._headers.get("content-type", "").startswith("text/event-stream"):
                self._check_stream(chunk)
        except Rejection as rejection:
            # The application would catch an exception, and keep waiting.
            self._rejection = rejection
            self._cancel_scope.cancel()

    def response(self) -> Response:
        if self._rejection:
            raise self._rejection
        if not self._is_complete:
            raise ConfigurationError(
                f"the response to a write did not end within {_RESPONSE_TIMEOUT_S} s; return a complete body"
            )

        native = responses.Response(bytes(self._body), self._status)
        framing = (b"content-length", b"transfer-encoding")
        native.raw_headers += [pair for pair in self._headers.raw if pair[0].lower() not in framing]
        return asgi.from_native(native)
