"""Adds the ETags of reads in a Starlette or FastAPI application."""

from collections.abc import Callable
from typing import Any

from starlette.concurrency import run_in_threadpool
from starlette.datastructures import Headers, MutableHeaders
from starlette.routing import Match
from starlette.types import Message, Scope, Send

from .._common.messages import version_headers
from .._protection.caching import limit_caching
from .._protection.etags import ARRIVAL_VERSION, EtagRead, is_agents_read, read_of
from .._protection.positions import ARRIVAL
from .lookups import Flatten


async def adding_etag(
    routes: Any, flatten: Flatten, scope: Scope, send: Send, takes_position: Callable[[Scope], bool]
) -> Send:
    """Read the version if the read has `etag`, and return a `send` that adds it for an agent."""
    if not EtagRead.is_used or scope.get("method") not in ("GET", "HEAD") or ARRIVAL_VERSION in scope:
        return send
    routed = routed_scope(routes, flatten, dict(scope))
    view = routed.get("endpoint")
    if not (read := read_of(getattr(view, "get", view))):
        return send
    params = routed["path_params"]
    is_direct = read.has_etag and takes_position(scope) and read.direct(params, scope["query_string"])
    is_read_now = read.has_etag and not is_direct
    headers = scope[ARRIVAL_VERSION] = await run_in_threadpool(read.headers, params) if is_read_now else {}

    async def send_tagged(message: Message) -> None:
        if message["type"] == "http.response.start":
            message.setdefault("headers", [])
            sent = MutableHeaders(scope=message)
            if is_direct and (found := scope[ARRIVAL].versioned) and found.version is not None:
                headers.update(version_headers(found.version, found.resource))
            if message["status"] < 300 and is_agents_read(Headers(scope=scope)):
                for name, value in headers.items():
                    sent.setdefault(name, value)
            limit_caching(sent)
        await send(message)

    return send_tagged


def routed_scope(routes: Any, flatten: Flatten, scope: Scope) -> Scope:
    """Return the scope with which the router would call an endpoint."""
    for route in flatten(routes):
        match, child_scope = route.matches(scope)
        if match == Match.FULL:
            return routed_scope(getattr(route, "routes", ()), flatten, {**scope, **child_scope})
    return scope
