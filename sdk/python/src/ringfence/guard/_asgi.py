"""Conversions and route discovery shared by the Starlette and FastAPI integrations."""

import re
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from starlette import requests, responses
from starlette.applications import Starlette
from starlette.background import BackgroundTasks
from starlette.routing import Route

from ..errors import ConfigurationError
from ._messages import Request, Response, problem_response
from ._rejection import Json, Rejection
from ._route import DECLARATION, DISCOVERY_PATH, WRITE_METHODS

Flatten = Callable[[Any], Iterable[Any]]


async def read_request(request: requests.Request) -> Request:
    headers = {name: ", ".join(request.headers.getlist(name)) for name in request.headers}
    path, body = request.scope["path"], await request.body()
    return Request(request.method, path, headers, request.path_params, body, request.query_params)


def from_native(response: Any) -> Response:
    if not isinstance(response, responses.Response):
        response = responses.JSONResponse(response)
    if not hasattr(response, "body"):
        raise ConfigurationError("a streamed response cannot be stored for retries; return a complete body")
    headers = {name: ", ".join(response.headers.getlist(name)) for name in response.headers}
    return Response(response.status_code, headers, bytes(response.body), response)


def to_native(response: Response) -> responses.Response:
    native: responses.Response = response.native or responses.Response(response.body, response.status)
    for name, value in response.headers.items():
        native.headers.setdefault(name, value)
    if response.headers.get("ringfence-outcome") != "created":
        # Otherwise FastAPI would run the tasks of a handler that was rolled back.
        native.background = BackgroundTasks()
    return native


def declarations(routes: Any, flatten: Flatten, prefix: str = "") -> Iterator[tuple[str, str, Json]]:
    """Yield the method, path template and `x-ringfence` object of each guarded route."""
    for route in flatten(routes):
        path = prefix + (getattr(route, "path", None) or "")
        yield from declarations(getattr(route, "routes", []), flatten, path)
        endpoint = getattr(route, "endpoint", None)
        template = re.sub(r":\w+}", "}", re.sub(r"{(\w+):path}", r"{*\1}", path))
        for method in sorted(getattr(route, "methods", None) or WRITE_METHODS):
            if declared := getattr(getattr(endpoint, method.lower(), endpoint), DECLARATION, None):
                yield method, template, declared


def install(app: Starlette, flatten: Flatten) -> None:
    async def discovery(_: requests.Request) -> responses.Response:
        found = declarations(app.routes, flatten)
        routes = [{"method": method, "path": path, **declared} for method, path, declared in found]
        return responses.JSONResponse({"routes": routes})

    async def reject(_: requests.Request, rejection: Any) -> responses.Response:
        return to_native(problem_response(rejection))

    # First, so that a catch-all route does not hide it.
    app.router.routes.insert(0, Route(DISCOVERY_PATH, discovery, include_in_schema=False))
    app.add_exception_handler(Rejection, reject)
