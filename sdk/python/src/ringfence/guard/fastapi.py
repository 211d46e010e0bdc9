"""Guards FastAPI path operations."""

from collections.abc import AsyncIterator, Callable, Collection, Mapping
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any

import fastapi
from fastapi.concurrency import run_in_threadpool
from fastapi.exception_handlers import request_validation_exception_handler
from fastapi.exceptions import RequestValidationError
from typing_extensions import Unpack

from ..errors import ConfigurationError
from ._asgi import app as asgi
from ._asgi.endpoints import EndpointRoute
from ._common.messages import problem_response
from ._common.rejection import Json, Rejection
from ._fastapi import database as fastapi_database
from ._fastapi import patches as fastapi_patches
from ._fastapi.accounts import lookup_account, screen_after_dependencies
from ._fastapi.decorator import Decorated
from ._fastapi.routers import Routers, require_consistent, require_protected
from ._fastapi.routing import flatten
from ._guard import Guard
from ._protection.etags import etag
from ._route.operations import Operations
from ._route.route import Route, RouteOptions
from ._web.endpoints import MAX_BODY_BYTES
from ._web.startup import Endpoint

if TYPE_CHECKING:
    from .sqlalchemy import ProtectedModels

__all__ = ["endpoint", "etag", "guard_router", "guarded", "install"]

_VALIDATION_CODES = {"json_invalid": "malformed_json", "extra_forbidden": "unknown_field"}


def guarded(
    guard: Guard, resource: str, action: str, *, database: Any = None, **options: Unpack[RouteOptions]
) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Guard a path operation, which may be a method. Put this below FastAPI's decorator.

    The function needs a dependency that supplies its connection or session, which the guard commits before it
    responds. If a service holds the session, `database` names the dependency that opens it. The function also
    needs a parameter of type `Write`, unless it is `protected`. `options` are those of `Route`.

    A header or cookie that only an entry of `dependencies=[…]` declares counts as the caller's credential if
    its last word is `token`, `secret` or `signature`. It is then not in the command.

    The command also omits the headers and cookies that only dependencies declare, if they have common names
    for the caller, such as `X-API-Key`. If such a header changes the effect, for example by selecting the
    account to charge, list it in `command_headers`. List a credential with another name in `ignore`.
    """
    route = Route(resource, action, **options)
    return lambda handler: Decorated(guard, route, handler, database).as_function()


def guard_router(
    guard: Guard,
    *routers: fastapi.FastAPI | fastapi.APIRouter,
    models: "ProtectedModels",
    database: Any,
    summary: bool = False,
    store_response: bool = False,
    exclude: Collection[str] = (),
    options: Mapping[str, Mapping[str, Any]] | None = None,
    direct: Mapping[str, str | None] | None = None,
) -> None:
    """Guard all writes with `protected` and `positions`, and close every other HTTP route to agents.

    A route at or below a path in `direct` has that row's resource. Any other has one of its own, such as
    `shop/@post/products`. The actions are `edit` for PUT and PATCH, `delete` and `post`, or below a row's
    path one such as `publish.post`. Handlers that you have decorated stay as they are, and so do the routes
    that the guard's `unguarded` lists.

    Resources and actions are derived from paths, so adapt your rules if you move a route.

    Args:
        guard: The guard.
        routers: An application with all its routes, on which this calls `install`, and whose lifespan then
            starts the guard. Or routers that no application has included yet.
        models: The result of `protect_models`.
        database: The dependency that opens the handlers' session. If they pass `Depends` options such as
            `scope`, pass the same `Depends(…)`. The guard resolves it only for agents.
        summary: Whether approvers see what each write changes. This promises that a rollback undoes all that
            the handlers do.
        store_response: Whether responses may be stored for retries despite `Cache-Control: no-store`.
        exclude: The routes to leave closed, such as `"POST /products/{id}/image"`. List those that act
            outside the database.
        options: The `resource`, the `action` or the options of `Route`, for routes written as in `exclude`.
        direct: The paths whose GET shows all of one resource, as `{"/products/{id}": "shop/products/{id}"}`.
            With `None` as the resource, the response names it in `Ringfence-Resource`.
    """
    if not routers or not all(isinstance(each, fastapi.FastAPI | fastapi.APIRouter) for each in routers):
        raise ConfigurationError("`guard_router` needs an application or routers, each as its own argument")
    if not callable(getattr(database, "dependency", database)):
        raise ConfigurationError(f"invalid database={database!r}; pass the dependency that opens a session")

    fastapi_patches.wrap_dependencies()
    shared: RouteOptions = {"summary": summary, "store_response": store_response}
    Routers(guard, routers, models, database, shared, exclude, options or {}, direct or {}).guard()
    guard._services.uses_positions = True

    for app in routers:
        if isinstance(app, fastapi.FastAPI):
            asgi.extend_lifespan(app, guard.lifespan)
            install(app)


def endpoint(
    guard: Guard,
    app: fastapi.FastAPI,
    path: str,
    operations: Operations,
    *,
    prefix: str,
    database: Any,
    max_body_bytes: int = MAX_BODY_BYTES,
) -> None:
    """Guard a path whose requests name their operations, as `ringfence.guard.starlette.endpoint` does.

    The path's dependencies run inside a write, after `agent`. So `agent` must authenticate the request.
    """
    route = EndpointRoute(
        guard, app, path, operations, flatten, prefix=prefix, database=database, max_body_bytes=max_body_bytes
    )
    app.router.routes.insert(0, route)
    asgi.extend_lifespan(app, guard.lifespan)
    install(app)


def install(app: fastapi.FastAPI) -> None:
    """Add lookups, discovery, `x-ringfence` in OpenAPI, checks of undeclared routes, and the guard's errors.

    When the application starts, it then checks the database of each guarded route. The validation errors of
    guarded routes get ringfence's error codes, unless the application has its own handler for them.

    Call this on the outermost application.
    """
    if asgi.is_installed(app):
        return

    asgi.extend_lifespan(app, _checking_routers)
    asgi.install(app, flatten, _check, lookup_account, screen_after_dependencies)
    plain_openapi = app.openapi

    def openapi() -> Json:
        document = plain_openapi()
        for declared in asgi.describe(app, flatten)["routes"]:
            method, path = declared.pop("method"), declared.pop("path")
            if "operation" in declared or "action" not in declared:
                continue  # OpenAPI cannot describe the operations of an endpoint.
            if operation := document["paths"].get(path.replace("{*", "{"), {}).get(method.lower()):
                operation["x-ringfence"] = declared
        return document

    app.openapi = openapi  # type: ignore[method-assign]
    if app.exception_handlers[RequestValidationError] is request_validation_exception_handler:
        app.add_exception_handler(RequestValidationError, _invalid)


@asynccontextmanager
async def _checking_routers(app: fastapi.FastAPI) -> AsyncIterator[None]:
    routes = [route for _, route in asgi.templates(app.routes, flatten)]
    require_consistent(routes)
    await run_in_threadpool(require_protected, routes)
    yield


async def _check(endpoint: Endpoint, route: Any, scope: Any) -> None:
    if endpoint.guard._agent:
        fastapi_patches.wrap_dependencies()

    # A FastAPI application can also mount Starlette's routes.
    await (fastapi_database.check if endpoint.database is None else asgi.check_factory)(
        endpoint, route, scope
    )


async def _invalid(request: fastapi.Request, error: Any) -> fastapi.Response:
    if not asgi.expects_guard_errors(request.scope) or not error.errors():
        return await request_validation_exception_handler(request, error)
    first = error.errors()[0]
    code = _VALIDATION_CODES.get(first["type"], "invalid_field")
    field = None if code == "malformed_json" else ".".join(map(str, first["loc"][1:])) or None
    rejection = Rejection(code, first["msg"], field=field)
    if isinstance(error.body, bytes):  # FastAPI parses only JSON media types.
        rejection = Rejection("unsupported_media_type", "send `Content-Type: application/json`")
    return asgi.to_native(problem_response(rejection))
