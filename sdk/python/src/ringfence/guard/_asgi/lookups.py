"""The middleware that answers lookups in a Starlette or FastAPI application."""

from collections.abc import Callable, Coroutine, Iterable
from typing import Any

from anyio import from_thread
from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.datastructures import Headers, MutableHeaders
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Match
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from .._web.screening import SCREENING
from .._web.startup import Endpoint, answer_lookup, endpoint_of
from .._write.lookup import GUARD_HEADER, LOOKUP_HEADER, OUTCOME_HEADER

Flatten = Callable[[Any], Iterable[Any]]
AccountOf = Callable[[Endpoint, Request], Coroutine[Any, Any, str | None]]


class LookupMiddleware:
    def __init__(self, app: ASGIApp, owner: Starlette, flatten: Flatten, account_of: AccountOf) -> None:
        self._app = app
        self._owner = owner
        self._flatten = flatten
        self._account_of = account_of

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            return await self._app(scope, receive, send)

        # Routing changes the scope.
        unrouted, headers = dict(scope), Headers(scope=scope)

        def find(method: str) -> Endpoint | None:
            return self._find(self._owner.routes, unrouted | {"method": method})[0]

        async def send_with_guard_id(message: Message) -> None:
            if message["type"] == "http.response.start" and "headers" in message:
                sent = MutableHeaders(scope=message)
                # The screening has usually routed the request already.
                screened = getattr(scope.get(SCREENING), "declared", None)
                if OUTCOME_HEADER in sent and (endpoint := screened or find(unrouted["method"])):
                    sent[GUARD_HEADER] = endpoint.guard._id
            await send(message)

        if is_lookup(scope) and (answer := await look_up(scope, receive, find, self._account_of)):
            return await answer(scope, receive, send)

        if "ringfence-grant" in headers and "if-match" in headers:
            self._hide_version(scope, headers)
        await self._app(scope, receive, send_with_guard_id if "ringfence-grant" in headers else send)

    def _hide_version(self, scope: Scope, headers: Headers) -> None:
        endpoint, route = self._find(self._owner.routes, dict(scope))
        if endpoint and endpoint.hides_if_match(scope["method"], headers) and not _requires_if_match(route):
            scope["headers"] = [
                (b"ringfence-if-version" if name == b"if-match" else name, value)
                for name, value in scope["headers"]
            ]

    def _find(self, routes: Any, scope: Scope) -> tuple[Endpoint | None, Any]:
        """Return the guarded endpoint that the router would choose, and its route."""
        for route in self._flatten(routes):
            match, child_scope = route.matches(scope)
            if match != Match.FULL:
                continue

            view = child_scope.get("endpoint")
            # A mounted application that answers lookups does so behind its own middleware.
            if any(each.cls is LookupMiddleware for each in getattr(view, "user_middleware", ())):
                return None, None
            if nested := getattr(route, "routes", None):
                return self._find(nested, {**scope, **child_scope})
            return endpoint_of(getattr(view, scope["method"].lower(), view)), route
        return None, None


def is_lookup(scope: Scope) -> bool:
    return scope["method"] == "GET" and LOOKUP_HEADER in Headers(scope=scope)


async def look_up(
    scope: Scope, receive: Receive, find: Callable[[str], Endpoint | None], account_of: AccountOf
) -> Response | None:
    def identify(endpoint: Endpoint) -> str | None:
        return from_thread.run(account_of, endpoint, Request(scope, receive))

    answer = await run_in_threadpool(answer_lookup, Headers(scope=scope), find, identify)
    return Response(answer.body, answer.status, answer.headers) if answer else None


def _requires_if_match(route: Any) -> bool:
    """Whether FastAPI would reject a request without that header."""

    def requires(dependant: Any) -> bool:
        fields = (each for each in dependant.header_params if each.alias.lower() == "if-match")
        is_own = any(each.field_info.is_required() for each in fields)
        return is_own or any(map(requires, dependant.dependencies))

    return bool(dependant := getattr(route, "dependant", None)) and requires(dependant)
