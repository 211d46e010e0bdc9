"""Adds read positions to the responses of a Starlette or FastAPI application."""

import functools
from collections.abc import Callable, Iterable

from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.datastructures import Headers, MutableHeaders
from starlette.responses import Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from .._common.messages import problem_response
from .._guard import Guard
from .._protection.caching import limit_caching
from .._protection.etags import read_of
from .._protection.positions import ARRIVAL, Arrival, arrive, needs_position
from .._route.sharing import wants_position
from .._web.startup import endpoint_of
from .etags import routed_scope
from .lookups import Flatten


class PositionMiddleware:
    def __init__(
        self, app: ASGIApp, owner: Starlette, flatten: Flatten, guards: Callable[[], Iterable[Guard]]
    ) -> None:
        self._app = app
        self._owner = owner
        self._flatten = flatten
        # The application's lifespan can still add routes.
        self._readers = functools.cache(lambda: {guard: guard.read_position for guard in guards()})

    def takes_position(self, scope: Scope) -> bool:
        """Whether this will take the position of a GET, and with that the version if its read is direct."""
        headers = Headers(scope=scope)
        is_due = scope.get("method") == "GET" and ARRIVAL not in scope and wants_position(headers)
        return is_due and bool(self._readers()) and needs_position("GET", headers, None)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        # An application in which this one is mounted has taken an earlier position.
        if scope["type"] != "http" or ARRIVAL in scope or not self._readers():
            return await self._app(scope, receive, send)
        method, headers = scope["method"], Headers(scope=scope)
        if method in ("GET", "HEAD"):
            send = _limiting_caches(send)
        if not wants_position(headers):
            return await self._app(scope, receive, send)

        routed = routed_scope(self._owner.routes, self._flatten, dict(scope))
        view = getattr(routed.get("endpoint"), method.lower(), routed.get("endpoint"))
        endpoint, read = endpoint_of(view), read_of(view)
        route = endpoint.fixed_route if endpoint else None
        if not needs_position(method, headers, route):
            scope[ARRIVAL] = Arrival()
            return await self._app(scope, receive, send)

        direct = read.direct(routed["path_params"], scope["query_string"]) if read else None
        arrival = scope[ARRIVAL] = await run_in_threadpool(
            arrive, self._readers(), method, headers, route, direct
        )
        if arrival.rejection:
            refusal = problem_response(arrival.rejection)
            return await Response(refusal.body, refusal.status, refusal.headers)(scope, receive, send)

        async def send_with_position(message: Message) -> None:
            if message["type"] == "http.response.start":
                message.setdefault("headers", [])
                sent = MutableHeaders(scope=message)
                added = functools.partial(arrival.headers, method, message["status"], sent, direct)
                sent.update(
                    await run_in_threadpool(added) if arrival.may_block(message["status"]) else added()
                )
            await send(message)

        await self._app(scope, receive, send_with_position)


def _limiting_caches(send: Send) -> Send:
    async def send_limited(message: Message) -> None:
        if message["type"] == "http.response.start":
            message.setdefault("headers", [])
            limit_caching(MutableHeaders(scope=message))
        await send(message)

    return send_limited
