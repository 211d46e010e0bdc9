"""Guards FastAPI path operations."""

import functools
import inspect
from collections.abc import Callable
from typing import Annotated, Any

import fastapi
from fastapi.concurrency import run_in_threadpool
from fastapi.exceptions import RequestValidationError
from fastapi.routing import APIRoute, serialize_response
from fastapi.utils import is_body_allowed_for_status_code
from typing_extensions import Unpack

from ..errors import ConfigurationError
from . import _asgi
from ._database import adapt, resolved, run_blocking
from ._guard import Guard
from ._messages import Request, Response, problem_response
from ._pydantic import to_command
from ._rejection import Json, Rejection
from ._route import DECLARATION, Route, RouteOptions
from ._write import Write

__all__ = ["guarded", "install"]

# Older versions of FastAPI copy the routes of an included router into `app.routes`.
_flatten: _asgi.Flatten = getattr(fastapi.routing, "iter_route_contexts", list)
_VALIDATION_CODES = {"json_invalid": "malformed_json", "extra_forbidden": "unknown_field"}
_MODEL_OPTIONS = ("include", "exclude", "by_alias", "exclude_unset", "exclude_defaults", "exclude_none")


def guarded(
    guard: Guard, resource: str, action: str, **options: Unpack[RouteOptions]
) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Guard a path operation. Put this below FastAPI's decorator.

    The function needs a parameter of type `Write`, and a dependency that supplies its connection or session.
    The guard commits that before it responds.
    """
    route = Route(resource, action, **options)

    def decorate(handler: Callable[..., Any]) -> Callable[..., Any]:
        write_name, signature = _public_signature(handler)

        @functools.wraps(handler)
        async def endpoint(**arguments: Any) -> fastapi.Response:
            exchange: _Exchange = arguments.pop(write_name)
            db, request = _find_database(handler, arguments), await exchange.request(arguments)

            async def call(write: Write) -> Response:
                return await exchange.response(await resolved(handler(**arguments, **{write_name: write})))

            def execute() -> Response:
                return guard.execute(db, route, request, lambda write: run_blocking(call(write)))

            if inspect.iscoroutinefunction(handler):
                return _asgi.to_native(await guard.execute_async(db, route, request, call))
            return _asgi.to_native(await run_in_threadpool(execute))

        vars(endpoint).update({"__signature__": signature, DECLARATION: guard.describe(route)})
        return endpoint

    return decorate


def install(app: fastapi.FastAPI) -> None:
    """Add the discovery document, `x-ringfence` in the OpenAPI document, and the guard's error responses."""
    _asgi.install(app, _flatten)
    plain_openapi = app.openapi
    plain_invalid = app.exception_handlers[RequestValidationError]

    def openapi() -> Json:
        document = plain_openapi()
        for method, path, declared in _asgi.declarations(app.routes, _flatten):
            if operation := document["paths"].get(path.replace("{*", "{"), {}).get(method.lower()):
                operation["x-ringfence"] = declared
        return document

    async def invalid(request: fastapi.Request, error: Any) -> Any:
        if not hasattr(request.scope.get("endpoint"), DECLARATION):
            return await resolved(plain_invalid(request, error))
        first = error.errors()[0]
        code = _VALIDATION_CODES.get(first["type"], "invalid_field")
        field = None if code == "malformed_json" else ".".join(map(str, first["loc"][1:])) or None
        rejection = Rejection(code, first["msg"], field=field)
        if isinstance(error.body, bytes):  # FastAPI parses only JSON media types.
            rejection = Rejection("unsupported_media_type", "send `Content-Type: application/json`")
        return _asgi.to_native(problem_response(rejection))

    app.openapi = openapi  # type: ignore[method-assign]
    app.add_exception_handler(RequestValidationError, invalid)


class _Exchange:
    """Converts one request and its response according to the path operation's declaration."""

    def __init__(self, request: fastapi.Request, response: fastapi.Response) -> None:
        self._request = request
        self._injected = response
        self._route: APIRoute = request.scope["route"]

    async def request(self, arguments: Json) -> Request:
        declared = self._route.dependant
        if any(isinstance(field.field_info, fastapi.params.Form) for field in declared.body_params):
            raise ConfigurationError("a guarded route cannot take form fields; use a JSON body")
        request = await _asgi.read_request(self._request)

        def validated(fields: Any) -> Json:
            return {
                each.alias: to_command(arguments[each.name], request.method == "PATCH") for each in fields
            }

        # `/items/07` and `/items/7` must be one resource. A router's prefix can add path parameters.
        typed = validated([*declared.path_params, *declared.query_params])
        request.params = {name: typed.get(name, text) for name, text in request.params.items()}
        # If a dependency reads a part of the body, only the body as sent covers all of it.
        if (body := validated(declared.body_params)) and not _dependency_reads_body(declared):
            first = declared.body_params[0]
            embedded = len(body) > 1 or getattr(first.field_info, "embed", False)
            request.validated = body if embedded else body[first.alias]
        return request

    async def response(self, result: Any) -> Response:
        """Serialize as FastAPI would, but before the commit, to store the response with the write."""
        if isinstance(result, fastapi.Response):
            return _asgi.from_native(result)
        route = self._route
        options = {name: getattr(route, f"response_model_{name}") for name in _MODEL_OPTIONS}
        content = await serialize_response(field=route.response_field, response_content=result, **options)
        status = self._injected.status_code or route.status_code or 200
        if is_body_allowed_for_status_code(status):
            response_class: Any = getattr(route.response_class, "value", route.response_class)
            response = response_class(content, status)
        else:
            response = fastapi.Response(status_code=status)
        response.headers.raw.extend(self._injected.headers.raw)
        return _asgi.from_native(response)


async def _exchange(request: fastapi.Request, response: fastapi.Response) -> _Exchange:
    return _Exchange(request, response)


def _dependency_reads_body(dependant: Any) -> bool:
    return any(each.body_params or _dependency_reads_body(each) for each in dependant.dependencies)


def _public_signature(handler: Callable[..., Any]) -> tuple[str, inspect.Signature]:
    """Return the name of the `Write` parameter, and a signature in which FastAPI can fill it."""
    signature = inspect.signature(handler, eval_str=True)
    parameters = dict(signature.parameters)
    name = next((name for name, each in parameters.items() if each.annotation is Write), None)
    if name is None:
        raise ConfigurationError(f"{handler.__name__} has no `Write` parameter; add `write: Write`")
    parameters[name] = parameters[name].replace(annotation=Annotated[_Exchange, fastapi.Depends(_exchange)])
    return name, signature.replace(parameters=list(parameters.values()))


def _find_database(handler: Callable[..., Any], arguments: Json) -> Any:
    found = [value for value in arguments.values() if adapt(value)]
    if len(found) != 1:
        raise ConfigurationError(
            f"{handler.__name__} has {len(found)} database parameters; give it exactly one dependency "
            "that supplies a psycopg connection, or a SQLAlchemy session or connection"
        )
    return found[0]
