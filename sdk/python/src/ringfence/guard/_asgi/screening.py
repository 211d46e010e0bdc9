"""The middleware that keeps agents from writing through the undeclared routes of an ASGI application."""

import functools
from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Any, NamedTuple

from starlette.applications import Starlette
from starlette.authentication import AuthenticationError
from starlette.datastructures import Headers
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Match
from starlette.staticfiles import StaticFiles
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from .._common.messages import problem_response
from .._database.coroutines import resolved
from .._database.tags import request_tag, tag_cleanup
from .._route.sharing import READ_METHODS
from .._web.screening import SCREENING, Screening, one_per_guard, refuser_among
from .._web.startup import Endpoint, endpoint_of
from .lookups import AccountOf, Flatten, is_lookup, look_up

Defer = Callable[[Scope, Screening], None]
"""Arranges that a path operation of FastAPI calls `agent` after its own dependencies."""

# The key in a scope for an endpoint of each guard, also of the applications in which this one is mounted.
_GUARDS = "ringfence.guards"


class _Target(NamedTuple):
    route: Any
    scope: Scope

    @property
    def declared(self) -> Endpoint | None:
        view = self.scope.get("endpoint")
        return endpoint_of(getattr(view, self.scope["method"].lower(), view))


class ScreeningMiddleware:
    def __init__(
        self,
        app: ASGIApp,
        owner: Starlette,
        flatten: Flatten,
        endpoints: Callable[[], Iterable[Endpoint]],
        account_of: AccountOf,
        defer: Defer | None,
    ) -> None:
        self._app = app
        self._owner = owner
        self._flatten = flatten
        # The application's lifespan can still add routes.
        self._guards = functools.cache(lambda: one_per_guard(endpoints()))
        self._account_of = account_of
        self._defer = defer

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] not in ("http", "websocket"):
            return await self._app(scope, receive, send)

        scope[_GUARDS] = one_per_guard([*scope.get(_GUARDS, ()), *self._guards()])
        if scope["type"] == "websocket":
            await self._screen_websocket(scope)
            return await self._app(scope, receive, send)
        if is_lookup(scope):
            answer = await look_up(scope, receive, functools.partial(self._refuser, scope), self._account_of)
            return await (answer or self._app)(scope, receive, send)

        try:
            await self._screen(scope, receive, _noting_response(send))
        finally:
            tag_cleanup()

    async def _screen_websocket(self, scope: Scope) -> None:
        """`agent` takes a request, so it gets the GET that opens the connection."""

        async def receive() -> Message:
            return {"type": "http.request"}

        if target := self._find(self._owner.routes, dict(scope)):
            screening = Screening(scope[_GUARDS], None, "GET", path_of(scope), Headers(scope=scope))
            await self._ask(screening, {**target.scope, "type": "http", "method": "GET"}, receive)

    async def _screen(self, scope: Scope, receive: Receive, send: Send) -> None:
        if not scope[_GUARDS] or not (target := self._find(self._owner.routes, dict(scope))):
            return await self._app(scope, receive, send)

        method, view = scope["method"], target.scope.get("endpoint")
        if method in READ_METHODS and isinstance(view, StaticFiles):
            return await self._app(scope, receive, send)

        declared = None if method in READ_METHODS else target.declared
        screening = Screening(scope[_GUARDS], declared, method, path_of(scope), Headers(scope=scope))
        screening.view = view
        scope[SCREENING] = screening
        if self._defer and getattr(target.route, "dependant", None):
            self._defer(scope, screening)
        elif screening.to_ask:
            receive = await self._ask(screening, target.scope, receive)

        async def send_unless_refused(message: Message) -> None:
            if not screening.rejection:
                await send(message)

        if not screening.rejection:
            await self._app(scope, receive, send_unless_refused)
        if screening.rejection:
            refusal = problem_response(screening.rejection)
            await Response(refusal.body, refusal.status, refusal.headers)(scope, receive, send)

    def _refuser(self, scope: Scope, method: str) -> Endpoint | None:
        target = self._find(self._owner.routes, {**scope, "method": method})
        if not target or target.declared:
            return None
        return refuser_among(scope[_GUARDS], method, path_of(scope))

    async def _ask(self, screening: Screening, scope: Scope, receive: Receive) -> Receive:
        """Return a `receive` with the whole body, which `agent` may have read to check a signature."""
        consumed: deque[Message] = deque()

        async def record() -> Message:
            consumed.append(await receive())
            return consumed[-1]

        async def replay() -> Message:
            return consumed.popleft() if consumed else await receive()

        request = Request(scope, record)
        await ask(screening, request, lambda endpoint: self._account_of(endpoint, request))
        return replay

    def _find(self, routes: Any, scope: Scope) -> _Target | None:
        """Return the route that the router would choose, if this middleware must screen it."""
        for route in self._flatten(routes):
            match, child_scope = route.matches(scope)
            if match != Match.FULL:
                continue

            # A mounted application with `install` screens behind its own authentication.
            middleware = getattr(child_scope.get("endpoint"), "user_middleware", ())
            if any(each.cls is ScreeningMiddleware for each in middleware):
                return None
            if nested := getattr(route, "routes", None):
                return self._find(nested, {**scope, **child_scope})
            return _Target(route, {**scope, **child_scope})
        return None


def _noting_response(send: Send) -> Send:
    """End the tag with the response, because its background tasks run next."""
    tag = request_tag()

    async def send_noted(message: Message) -> None:
        await send(message)
        if tag and message["type"] == "http.response.body" and not message.get("more_body"):
            tag.has_responded = True

    return send_noted


async def ask(
    screening: Screening, request: Request, account_of: Callable[[Endpoint], Awaitable[str | None]]
) -> None:
    for endpoint in screening.to_ask:
        try:
            screening.note(await account_of(endpoint))
        except Exception as error:
            if not screening.ignores(error):
                screening.note_error(error, await _status_of(error, request))


async def _status_of(error: Exception, request: Request) -> int:
    """Return the status with which the application responds to an error."""
    if isinstance(error, HTTPException):
        return error.status_code
    if isinstance(error, AuthenticationError):
        return 401

    # A handler for all exceptions says nothing about this one.
    handlers = request.app.exception_handlers
    if kinds := [kind for kind in type(error).__mro__ if kind in handlers and kind is not Exception]:
        with suppress(Exception):
            return int((await resolved(handlers[kinds[0]](request, error))).status_code)
    return 500


def path_of(scope: Scope) -> str:
    """Return the path within the outermost application, without the prefix of a proxy."""
    path: str = scope["path"]
    prefix = scope.get("app_root_path", scope.get("root_path", ""))
    return path.removeprefix(prefix) if path.startswith(f"{prefix}/") else path
