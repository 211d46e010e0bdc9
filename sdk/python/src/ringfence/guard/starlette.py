"""Guards Starlette endpoints."""

import functools
import inspect
from collections.abc import Callable
from contextlib import nullcontext
from typing import Any

from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.types import ASGIApp
from typing_extensions import Unpack

from ._asgi import app as asgi
from ._asgi.endpoints import EndpointRoute, around
from ._common.messages import Request, Response
from ._guard import Guard
from ._protection.etags import etag
from ._protection.positions import require_arrival
from ._route.operations import Operations
from ._route.route import Route, RouteOptions
from ._route.sharing import handlers_own
from ._web.endpoints import MAX_BODY_BYTES
from ._web.people import counting_commits, serve_effect
from ._web.screening import SCREENING, require_screened
from ._web.startup import Endpoint
from ._write.write import Write

__all__ = ["endpoint", "etag", "guarded", "install"]


def install(app: Starlette) -> None:
    """Serve lookups and discovery, respond to a `Rejection`, and check the set-up and undeclared routes.

    Call this on the outermost application.
    """
    if not asgi.is_installed(app):
        asgi.install(app, list, asgi.check_factory)


def endpoint(
    guard: Guard,
    app: ASGIApp,
    path: str,
    operations: Operations,
    *,
    prefix: str,
    database: Any,
    max_body_bytes: int = MAX_BODY_BYTES,
) -> ASGIApp:
    """Guard a path whose requests name their operations, and return the application to serve.

    The application's own route or mounted application serves the path. People's requests pass untouched. This
    calls `install`, and makes the lifespan of a Starlette application start the guard.

    A write includes the path's dependencies and background tasks, and the guard does not see which headers
    they read. List those that change the effect in `command_headers`.

    A response is not stored if it selects a credential under any alias, or has one in a tool's JSON text. The
    agent gets a write's response only after the commit, so the handler cannot ask it for input. A response
    that has begun must end within 30 s.

    Args:
        guard: The guard.
        app: A Starlette application, which is changed, or any other ASGI application, which is wrapped.
        path: The whole path, such as `/mcp`.
        operations: The result of `graphql`, `json_rpc` or `mcp`, or your own `Operations`.
        prefix: The application's name. A write without a `resource` has `PREFIX/@NAME`.
        database: The handlers' SQLAlchemy engine or psycopg pool, which then gives them the write's
            connection, one at a time. Or a function that takes the request, and returns that engine or
            pool, or the request's own connection or session.
        max_body_bytes: The limit of an agent's request.
    """
    owner, served = (app, app) if isinstance(app, Starlette) else around(app)
    route = EndpointRoute(
        guard, owner, path, operations, list, prefix=prefix, database=database, max_body_bytes=max_body_bytes
    )
    owner.router.routes.insert(0, route)
    asgi.extend_lifespan(owner, guard.lifespan)
    install(owner)
    return served


def guarded(
    guard: Guard, resource: str, action: str, *, database: Callable[..., Any], **options: Unpack[RouteOptions]
) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Guard `endpoint(request, write)`, a function or a method of an `HTTPEndpoint`.

    `database` returns a context manager for `write.db`, as `pool.connection` and a `sessionmaker` do.
    `options` are those of `Route`.

    A `protected` endpoint gets no `write`. Its `database` takes the request, and returns the connection or
    session that the endpoint uses, as in `lambda request: request.state.db`.
    """
    route = Route(resource, action, **options)

    def opened(request: object) -> Any:
        return nullcontext(handlers_own(lambda: database(request))) if route.protected else database()

    def decorate(handler: Callable[..., Any]) -> Callable[..., Any]:
        declared = Endpoint(guard, route, handler, database)

        def execute(request: Request, *args: Any) -> Response:
            with opened(args[-1]) as db:
                return guard.execute(
                    db,
                    route,
                    request,
                    lambda write: asgi.from_native(handler(*args, *declared.arguments(write))),
                )

        async def execute_async(request: Request, *args: Any) -> Response:
            async def call(write: Write) -> Response:
                return asgi.from_native(await handler(*args, *declared.arguments(write)))

            async with opened(args[-1]) as db:
                return await guard.execute_async(db, route, request, call)

        @functools.wraps(handler)
        async def endpoint(*args: Any) -> Any:
            account = await asgi.account_of(declared, args[-1])
            if asgi.is_plain_read(declared, args[-1]):
                return await asgi.call(handler, *args)
            if declared.is_person(account, args[-1].headers):
                return await _serve_person(declared, args[-1], lambda: asgi.call(handler, *args))

            request = await asgi.read_request(args[-1], route.form)
            request.account, request.declared.handler = account, declared.name
            request.declared.is_shared = asgi.is_shared(args[-1].scope, list, route)
            require_screened(guard, request, args[-1].scope.get(SCREENING))
            require_arrival(route, request.headers, args[-1].scope)
            if inspect.iscoroutinefunction(handler):
                return asgi.to_native(await execute_async(request, *args))
            return asgi.to_native(await run_in_threadpool(execute, request, *args))

        declared.attach(endpoint)
        return endpoint

    return decorate


async def _serve_person(endpoint: Endpoint, native: Any, run: Callable[[], Any]) -> Any:
    if not endpoint.route.effect:
        with counting_commits(endpoint, native.method):
            return await run()
    request = await asgi.read_request(native, endpoint.route.form)
    result = await serve_effect(endpoint, request, run, asgi.from_native, is_async=True)
    return asgi.to_native(result) if isinstance(result, Response) else result
