"""Guards FastAPI path operations."""

import dataclasses
import functools
import inspect
import time
from collections.abc import Callable
from contextlib import AsyncExitStack
from typing import Annotated, Any

import fastapi
from fastapi.concurrency import run_in_threadpool
from fastapi.datastructures import DefaultPlaceholder
from fastapi.exception_handlers import request_validation_exception_handler
from fastapi.exceptions import RequestValidationError
from fastapi.routing import APIRoute, serialize_response
from fastapi.utils import is_body_allowed_for_status_code
from starlette.types import Scope
from typing_extensions import Unpack

from ..errors import ConfigurationError
from ._asgi import app as asgi
from ._asgi import screening as asgi_screening
from ._asgi.lookups import Flatten
from ._common.messages import RECEIVED_AT, Response, problem_response
from ._common.rejection import Json, Rejection
from ._database.database import resolved, run_blocking
from ._fastapi import database as fastapi_database
from ._fastapi import inputs as fastapi_inputs
from ._fastapi import patches as fastapi_patches
from ._guard import Guard
from ._protection.etags import etag
from ._protection.positions import require_arrival
from ._route.route import Route, RouteOptions
from ._route.sharing import account_from
from ._web.screening import SCREENING, Screening, require_screened
from ._web.startup import Endpoint
from ._write.write import Write

__all__ = ["etag", "guarded", "install"]

# Older versions of FastAPI copy the routes of an included router into `app.routes`.
_flatten: Flatten = getattr(fastapi.routing, "iter_route_contexts", list)
_DUMPS_JSON = "dump_json" in inspect.signature(serialize_response).parameters
_VALIDATION_CODES = {"json_invalid": "malformed_json", "extra_forbidden": "unknown_field"}
_ACCOUNT = "ringfence_account"
_EXCHANGE = "ringfence_exchange"
_MODEL_OPTIONS = ("include", "exclude", "by_alias", "exclude_unset", "exclude_defaults", "exclude_none")


def guarded(
    guard: Guard, resource: str, action: str, **options: Unpack[RouteOptions]
) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Guard a path operation. Put this below FastAPI's decorator.

    The function needs a dependency that supplies its connection or session, which the guard commits before it
    responds. It also needs a parameter of type `Write`, unless it is `protected`. `options` are those of
    `Route`.
    """
    plain_route = Route(resource, action, **options)
    form_route = dataclasses.replace(plain_route, form=True)

    def decorate(handler: Callable[..., Any]) -> Callable[..., Any]:
        declared = Endpoint(guard, plain_route, handler)
        write_name, signature = _public_signature(declared)
        is_async = inspect.iscoroutinefunction(handler)
        inputs: fastapi_inputs.Inputs | None = None

        @functools.wraps(handler)
        async def endpoint(**arguments: Any) -> Any:
            nonlocal inputs
            exchange: _Exchange = arguments.pop(write_name)
            account = arguments.pop(_ACCOUNT, None)
            if asgi.is_unguarded(declared, exchange.request, account):
                return await exchange.call_unguarded(handler, arguments)

            db, dependant = fastapi_database.find_database(arguments), exchange.route.dependant
            # A function can serve several routes, each with its own dependencies.
            if not (own := inputs) or own.tree[0] is not dependant:
                own = inputs = fastapi_inputs.Inputs(dependant)
            route = form_route if own.takes_form else plain_route
            request = await fastapi_inputs.read_request(exchange.request, own, arguments, route.form)
            request.account = account
            require_screened(guard, request, exchange.request.scope.get(SCREENING))
            require_arrival(route, request.headers, exchange.request.scope)

            async def call(write: Write) -> Response:
                added = {} if route.protected else {write_name: write}
                return await exchange.serialize(await resolved(handler(**arguments, **added)))

            def execute() -> Response:
                return guard.execute(db, route, request, lambda write: run_blocking(call(write)))

            earlier_headers = list(exchange.injected.headers.raw)
            if is_async:
                response = await guard.execute_async(db, route, request, call)
            else:
                response = await run_in_threadpool(execute)
            native = asgi.to_native(response)
            if not response.native:
                # The dependencies have also run for a replay or a rejection.
                native.headers.raw.extend(
                    each for each in earlier_headers if each[0].decode() not in response.headers
                )
            return native

        vars(endpoint)["__signature__"] = signature
        declared.attach(endpoint)
        return endpoint

    return decorate


def install(app: fastapi.FastAPI) -> None:
    """Add lookups, discovery, `x-ringfence` in OpenAPI, the check of `unguarded`, and the guard's errors.

    When the application starts, it then checks the database of each guarded route. The validation errors of
    guarded routes get ringfence's error codes, unless the application has its own handler for them.
    """
    asgi.install(app, _flatten, _check, _lookup_account, _screen_after_dependencies)
    plain_openapi = app.openapi

    def openapi() -> Json:
        document = plain_openapi()
        for declared in asgi.describe(app, _flatten)["routes"]:
            method, path = declared.pop("method"), declared.pop("path")
            if operation := document["paths"].get(path.replace("{*", "{"), {}).get(method.lower()):
                operation["x-ringfence"] = declared
        return document

    app.openapi = openapi  # type: ignore[method-assign]
    if app.exception_handlers[RequestValidationError] is request_validation_exception_handler:
        app.add_exception_handler(RequestValidationError, _invalid)


async def _check(endpoint: Endpoint, route: Any, scope: Any) -> None:
    if endpoint.guard._unguarded and endpoint.guard._agent:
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


class _Exchange:
    """One request, and the declaration of the path operation that serves it."""

    def __init__(self, request: fastapi.Request, response: fastapi.Response) -> None:
        self.request = request
        self.injected = response
        route = request.scope["route"]
        # This has what `include_router` adds: dependencies, a prefix and the default response class.
        included = request.scope.get("fastapi", {}).get("effective_route_context")
        self.route: Any = included if included and included.original_route is route else route

    async def call_unguarded(self, handler: Callable[..., Any], arguments: Json) -> Any:
        if inspect.iscoroutinefunction(handler):
            return await handler(**arguments)

        def call() -> Any:
            # Serializing can load an ORM's attributes, which must not block the event loop.
            result = handler(**arguments)
            return result if isinstance(result, fastapi.Response) else run_blocking(self._render(result))

        return await run_in_threadpool(call)

    async def serialize(self, result: Any) -> Response:
        """Serialize as FastAPI would, but before the commit, to store the response with the write."""
        if isinstance(result, fastapi.Response | Response):
            return asgi.from_native(result)
        return asgi.from_native(await self._render(result))

    async def _render(self, result: Any) -> Any:
        route = self.route
        options = {name: getattr(route, f"response_model_{name}") for name in _MODEL_OPTIONS}
        if _DUMPS_JSON and route.response_field and isinstance(route.response_class, DefaultPlaceholder):
            options["dump_json"] = True
            build: Any = functools.partial(fastapi.Response, media_type="application/json")
        else:
            build = getattr(route.response_class, "value", route.response_class)
        content = await serialize_response(field=route.response_field, response_content=result, **options)
        status = self.injected.status_code or route.status_code
        # Without a status, the class chooses: a redirect has 307.
        response = build(content, status_code=status) if status else build(content)
        if not is_body_allowed_for_status_code(response.status_code):
            response.body = b""
        response.headers.raw.extend(self.injected.headers.raw)
        return response


async def _exchange(request: fastapi.Request, response: fastapi.Response) -> _Exchange:
    request.scope.setdefault(RECEIVED_AT, time.monotonic())
    return _Exchange(request, response)


def _account_dependency(endpoint: Endpoint, agent: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap `agent` in a function of this package, whose inputs are left out of the command."""

    async def from_request(request: fastapi.Request) -> str | None:
        return await asgi.account_of(endpoint, request)

    async def from_dependency(result: Annotated[object, fastapi.Depends(agent)]) -> str | None:
        return account_from(result)

    # FastAPI would fill in the parameter of `lambda request: …` from the query string.
    parameters = inspect.signature(agent).parameters.values()
    untyped = (inspect.Parameter.empty, Any, "Any")
    is_plain = any(each.annotation in untyped and each.default is each.empty for each in parameters)
    return from_request if is_plain else from_dependency


@functools.lru_cache(256)
def _taking_account(endpoint: Endpoint) -> Callable[..., None]:
    """Return a function whose parameter FastAPI fills with the caller's account."""
    assert endpoint.guard._agent
    dependency = _account_dependency(endpoint, endpoint.guard._agent)

    def take(account: Annotated[str | None, fastapi.Depends(dependency)]) -> None:
        pass

    return take


def _screen_after_dependencies(scope: Scope, screening: Screening) -> None:
    async def screen(request: fastapi.Request, solve: fastapi_patches.Solve) -> None:
        async def account_of(endpoint: Endpoint) -> str | None:
            arguments = await solve(_taking_account(endpoint))
            return arguments["account"] if arguments else None

        await asgi_screening.ask(screening, request, account_of)
        if screening.rejection:
            # A mounted application may not handle a `Rejection`, so the middleware replaces this response.
            raise fastapi.HTTPException(403)

    fastapi_patches.after_dependencies(scope, screen)


async def _lookup_account(endpoint: Endpoint, request: fastapi.Request) -> str | None:
    """Run `agent` and its dependencies in a route of their own, because a lookup reaches no route."""
    assert endpoint.guard._agent
    dependency = _account_dependency(endpoint, endpoint.guard._agent)
    found: str | None = None

    async def capture(account: Annotated[str | None, fastapi.Depends(dependency)]) -> None:
        nonlocal found
        found = account

    async def discard(_message: object) -> None:
        pass

    route = APIRoute("/", capture, dependency_overrides_provider=request.app)
    async with AsyncExitStack() as stack:
        await route.app({**request.scope, "fastapi_middleware_astack": stack}, request.receive, discard)
    return found


def _public_signature(endpoint: Endpoint) -> tuple[str, inspect.Signature]:
    """Return the name of the `Write` parameter, and a signature in which FastAPI fills it first."""
    handler = endpoint.handler
    if inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler):
        raise ConfigurationError(
            f"{handler.__name__} streams a response that cannot be stored; return a complete body"
        )
    signature = inspect.signature(handler, eval_str=True)
    parameters = {name: each.replace(kind=each.KEYWORD_ONLY) for name, each in signature.parameters.items()}
    name = next((name for name, each in parameters.items() if each.annotation is Write), None)
    if endpoint.route.protected:
        if name is not None:
            raise ConfigurationError(
                f"{handler.__name__} is `protected`, and gets no `Write`; remove `{name}`"
            )
        name = _EXCHANGE
    elif name is None:
        raise ConfigurationError(f"{handler.__name__} has no `Write` parameter; add `write: Write`")

    parameters.pop(name, None)
    if agent := endpoint.guard._agent:
        # This comes last, after the dependencies that authenticate the request.
        parameters[_ACCOUNT] = _parameter(_ACCOUNT, _account_dependency(endpoint, agent))
    return name, signature.replace(parameters=[_parameter(name, _exchange), *parameters.values()])


def _parameter(name: str, dependency: Callable[..., Any]) -> inspect.Parameter:
    annotation = Annotated[Any, fastapi.Depends(dependency)]
    return inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, annotation=annotation)
