"""The middleware that keeps agents from the undeclared routes of a Starlette or FastAPI application."""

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
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from .._common.messages import problem_response
from .._database.database import resolved
from .._route.sharing import READ_METHODS
from .._web.screening import SCREENING, Screening, one_per_guard, refuser_among, screeners_among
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
        if scope["type"] != "http" or (scope["method"] in READ_METHODS and not is_lookup(scope)):
            return await self._app(scope, receive, send)

        scope[_GUARDS] = one_per_guard([*scope.get(_GUARDS, ()), *self._guards()])
        if is_lookup(scope):
            answer = await look_up(scope, receive, functools.partial(self._refuser, scope), self._account_of)
            return await (answer or self._app)(scope, receive, send)

        screeners = screeners_among(scope[_GUARDS])
        if not screeners or not (target := self._find(self._owner.routes, dict(scope))):
            return await self._app(scope, receive, send)

        method = scope["method"]
        screening = Screening(screeners, target.declared, method, _path_of(scope), Headers(scope=scope))
        screening.view = target.scope.get("endpoint")
        scope[SCREENING] = screening
        if screening.to_ask and self._defer and getattr(target.route, "dependant", None):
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
        return refuser_among(scope[_GUARDS], method, _path_of(scope))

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


async def ask(
    screening: Screening, request: Request, account_of: Callable[[Endpoint], Awaitable[str | None]]
) -> None:
    for endpoint in screening.to_ask:
        try:
            screening.note(await account_of(endpoint))
        except Exception as error:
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


def _path_of(scope: Scope) -> str:
    """Return the path within the outermost application, without the prefix of a proxy."""
    path: str = scope["path"]
    prefix = scope.get("app_root_path", scope.get("root_path", ""))
    return path.removeprefix(prefix) if path.startswith(f"{prefix}/") else path
