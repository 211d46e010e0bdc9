"""One request to a guarded path operation, and its response."""

import functools
import inspect
import time
from collections.abc import Callable
from typing import Any

import fastapi
from fastapi.concurrency import run_in_threadpool
from fastapi.datastructures import DefaultPlaceholder
from fastapi.routing import serialize_response
from fastapi.utils import is_body_allowed_for_status_code

from .._asgi import app as asgi
from .._common.messages import RECEIVED_AT, Response
from .._database.coroutines import run_blocking
from .._route.headers import watch
from .._route.sharing import READ_METHODS
from .routing import route_of

_DUMPS_JSON = "dump_json" in inspect.signature(serialize_response).parameters
_MODEL_OPTIONS = ("include", "exclude", "by_alias", "exclude_unset", "exclude_defaults", "exclude_none")


class Exchange:
    """One request, and the declaration of the path operation that serves it."""

    def __init__(self, request: fastapi.Request, response: fastapi.Response) -> None:
        self.request = request
        self.injected = response
        self.route = route_of(request.scope)
        self._earlier_headers: list[tuple[bytes, bytes]] = []
        self.read_headers: set[str] = set()
        """The headers that the dependencies of an agent's write have looked up in the request."""
        if "ringfence-grant" in request.headers:
            watch(request.headers, self.read_headers.add)

    async def call_in_thread(self, handler: Callable[[], Any]) -> Any:
        def call() -> Any:
            # Serializing can load an ORM's attributes, which must not block the event loop.
            result = handler()
            return result if isinstance(result, fastapi.Response) else run_blocking(self._render(result))

        return await run_in_threadpool(call)

    def begin(self) -> None:
        """Call this between the dependencies and a guarded write."""
        self._earlier_headers = list(self.injected.headers.raw)

    def finish(self, response: Response) -> fastapi.Response:
        native = asgi.to_native(response)
        if not response.native:
            # The dependencies have also run for a replay or a rejection.
            native.headers.raw.extend(
                each for each in self._earlier_headers if each[0].decode() not in response.headers
            )
        return native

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


async def open_exchange(request: fastapi.Request, response: fastapi.Response) -> Exchange:
    request.scope.setdefault(RECEIVED_AT, time.monotonic())
    # Without `install`, this is the first chance. That stack ends after all dependencies.
    if request.method not in READ_METHODS and (stack := request.scope.get("fastapi_middleware_astack")):
        stack.enter_context(asgi.tracking(request.scope))
    return Exchange(request, response)
