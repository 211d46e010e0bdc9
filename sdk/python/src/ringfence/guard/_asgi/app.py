"""Conversions, route discovery and start-up checks shared by the Starlette and FastAPI integrations."""

import functools
import inspect
import re
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, AbstractContextManager, asynccontextmanager, nullcontext
from typing import Any

from anyio import from_thread
from starlette import requests, responses
from starlette.applications import Starlette
from starlette.background import BackgroundTasks
from starlette.concurrency import run_in_threadpool
from starlette.datastructures import Headers, UploadFile
from starlette.exceptions import HTTPException
from starlette.middleware import Middleware
from starlette.middleware.errors import ServerErrorMiddleware
from starlette.routing import Route
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from ...errors import ConfigurationError
from .._common.dual_function import is_in_event_loop
from .._common.messages import (
    RECEIVED_AT,
    Request,
    Response,
    describe_upload,
    form_of,
    is_form,
    problem_response,
    require_complete,
    split_status,
)
from .._common.rejection import Json, Rejection
from .._database.coroutines import resolved
from .._database.drivers import outage_response
from .._database.lenders import lender_of
from .._database.request_state import tracking_request
from .._database.tags import RequestTag, in_request
from .._guard import Guard
from .._protection.etags import read_of
from .._route import siblings
from .._route.headers import watching
from .._route.route import DISCOVERY_PATH, WRITE_METHODS, require_parameters
from .._route.route import Route as Declaration
from .._route.sharing import READ_METHODS, account_from, is_read
from .._web.discovery import ReadRoute, describe_routes, discovery_document
from .._web.screening import SCREENING, explain_failed_read, one_per_guard, tag_on_arrival
from .._web.startup import Endpoint, checking, endpoint_of, served_by
from .etags import adding_etag
from .lookups import AccountOf, Flatten, LookupMiddleware
from .positions import PositionMiddleware
from .screening import Defer, ScreeningMiddleware, path_of

Check = Callable[[Endpoint, Any, Scope], Awaitable[None]]
"""Checks an endpoint's database, given the framework's route and the scope of a request without inputs."""

# The key in a scope for its tag, which a mounted application must not replace.
_TAG = "ringfence.tag"


async def read_request(request: requests.Request, form: bool) -> Request:
    headers = _joined(request.headers)
    result = Request(
        request.method, request.scope["path"], headers, request.path_params, b"", request.query_params
    )
    result.native, result.render_error = request, functools.partial(_render_error, request)
    result.declared.watch_headers = functools.partial(watching, request, None)
    result.received_at = request.scope.get(RECEIVED_AT, result.received_at)
    if form and is_form(headers):
        result.form = form_of(
            [(name, await _form_value(value)) for name, value in (await request.form()).multi_items()]
        )
    elif not form:
        result.body = await request.body()
    return result


def _render_error(request: requests.Request, error: Exception) -> Any:
    """Call the application's handler for this kind of exception. A handler for all says nothing about it."""

    async def render() -> Response | None:
        by_kind, by_status = request.scope.get("starlette.exception_handlers", ({}, {}))
        handler = by_status.get(error.status_code) if isinstance(error, HTTPException) else None
        handler = handler or next((by_kind[kind] for kind in type(error).__mro__ if kind in by_kind), None)
        return from_native(await call(handler, request, error)) if handler else None

    return render() if is_in_event_loop() else from_thread.run(render)


async def call(function: Callable[..., Any], /, *args: Any, **options: Any) -> Any:
    """Call the application's function as the framework would: in a thread, unless it is `async`."""
    if inspect.iscoroutinefunction(function):
        return await function(*args, **options)
    return await resolved(await run_in_threadpool(functools.partial(function, *args, **options)))


async def account_of(endpoint: Endpoint, request: requests.Request) -> str | None:
    agent = endpoint.guard._agent
    return account_from(await call(agent, request)) if agent else None


def is_plain_read(endpoint: Endpoint, request: requests.Request) -> bool:
    """Whether this is a read of a protected handler that also takes writes."""
    served = getattr(request.scope.get("route"), "methods", None)
    return endpoint.route.protected and is_read(request.method, served)


def expects_guard_errors(scope: Scope) -> bool:
    """People get the application's own errors. The request may have failed before its authentication."""
    view = scope.get("endpoint")
    endpoint = endpoint_of(getattr(view, scope.get("method", "").lower(), view))
    if not endpoint and (screening := scope.get(SCREENING)):
        endpoint = screening.declared  # `guard_router` leaves a route's own function in place.
    return endpoint is not None and not endpoint.is_person(None, Headers(scope=scope))


def _joined(headers: Headers) -> dict[str, str]:
    return {name: ", ".join(values) for name, values in form_of(headers.items()).items()}


async def _form_value(value: str | UploadFile) -> Any:
    if isinstance(value, str):
        return value
    return await run_in_threadpool(describe_upload, value.filename, value.content_type, value.file)


def from_native(response: Any) -> Response:
    if isinstance(response, Response):
        return response
    if not isinstance(response, responses.Response):
        response = responses.JSONResponse(*split_status(response))
    if not hasattr(response, "body"):
        require_complete(response.status_code)
    headers = _joined(response.headers)
    return Response(response.status_code, headers, bytes(getattr(response, "body", b"")), response)


def to_native(response: Response) -> responses.Response:
    native: responses.Response = response.native or responses.Response(response.body, response.status)
    present = dict(native.raw_headers)
    pairs = (
        (name.lower().encode("latin-1"), value.encode("latin-1")) for name, value in response.headers.items()
    )
    native.raw_headers.extend(pair for pair in pairs if pair[0] not in present)
    if response.headers.get("ringfence-outcome") != "created":
        # Otherwise FastAPI would run the tasks of a handler that was rolled back.
        native.background = BackgroundTasks()
    return native


def templates(routes: Any, flatten: Flatten, prefix: str = "") -> Iterator[tuple[str, Any]]:
    """Yield each of the framework's routes with its path template."""
    for route in flatten(routes):
        path = prefix + (getattr(route, "path", None) or "")
        yield from templates(getattr(route, "routes", []), flatten, path)
        yield re.sub(r":\w+}", "}", re.sub(r"{(\w+):path}", r"{*\1}", path)), route


def endpoints(routes: Any, flatten: Flatten) -> Iterator[tuple[str, str, Endpoint, Any]]:
    """Yield the method, path template, endpoint and framework's route of each guarded route."""
    for template, route in templates(routes, flatten):
        view = getattr(route, "endpoint", None)
        for method in sorted(getattr(route, "methods", None) or WRITE_METHODS):
            if endpoint := endpoint_of(getattr(view, method.lower(), view)):
                yield method, template, endpoint, route


def is_shared(scope: Scope, flatten: Flatten, route: Declaration) -> bool | None:
    """Return whether another route of the application has the resource and action of this one."""
    routes = getattr(router := scope.get("router"), "routes", None)
    if routes is None:
        return None

    def served() -> Iterator[siblings.Served]:
        return served_by(each[:3] for each in endpoints(routes, flatten))

    return siblings.is_shared(router, len(routes), served, route)


def _reads(routes: Any, flatten: Flatten) -> Iterator[ReadRoute]:
    for template, route in templates(routes, flatten):
        view, methods = getattr(route, "endpoint", None), getattr(route, "methods", None)
        if (not methods or "GET" in methods) and (read := read_of(getattr(view, "get", view))):
            yield ReadRoute(template, read.resource)


def _guards_with_positions(routes: Any, flatten: Flatten) -> Iterator[Guard]:
    yield from (each.guard for _, _, each, _ in endpoints(routes, flatten) if each.route.positions)
    for _, route in templates(routes, flatten):
        view = getattr(route, "endpoint", None)
        if (read := read_of(getattr(view, "get", view))) and read.is_direct:
            yield read.source


def describe(app: Starlette, flatten: Flatten) -> Json:
    writes = (each[:3] for each in endpoints(app.routes, flatten))
    return describe_routes(writes, _reads(app.routes, flatten))


def install(
    app: Starlette,
    flatten: Flatten,
    check: Check,
    lookup_account: AccountOf = account_of,
    defer: Defer | None = None,
) -> None:
    def discovery(request: requests.Request) -> responses.Response:
        def identify(endpoint: Endpoint) -> str | None:
            return from_thread.run(lookup_account, endpoint, request)

        writes = (each[:3] for each in endpoints(app.routes, flatten))
        return responses.JSONResponse(discovery_document(writes, _reads(app.routes, flatten), identify))

    async def reject(_: requests.Request, rejection: Any) -> responses.Response:
        return to_native(problem_response(rejection))

    # First, so that a catch-all route does not hide it.
    app.router.routes.insert(0, Route(DISCOVERY_PATH, discovery, include_in_schema=False))
    app.add_exception_handler(Rejection, reject)
    # Innermost, so that the response passes through the application's middleware.
    app.user_middleware.append(
        Middleware(LookupMiddleware, owner=app, flatten=flatten, account_of=lookup_account)
    )
    app.user_middleware.append(Middleware(_report_outages))
    app.user_middleware.append(
        Middleware(
            ScreeningMiddleware,
            owner=app,
            flatten=flatten,
            endpoints=lambda: (endpoint for _, _, endpoint, _ in endpoints(app.routes, flatten)),
            account_of=lookup_account,
            defer=defer,
        )
    )
    _note_arrivals(app, flatten)
    _check_at_startup(app, flatten, check)


def is_installed(app: Starlette) -> bool:
    middleware: list[object] = [each.cls for each in app.user_middleware]
    return ScreeningMiddleware in middleware


def extend_lifespan(app: Starlette, inner: Callable[[Any], AbstractAsyncContextManager[None]]) -> None:
    """Enter `inner` after the application's own lifespan, which may migrate the database."""
    plain_lifespan = app.router.lifespan_context

    @asynccontextmanager
    async def lifespan(owner: Any) -> AsyncIterator[Any]:
        async with plain_lifespan(owner) as state, inner(app):
            yield state

    app.router.lifespan_context = lifespan


def _report_outages(app: ASGIApp) -> ASGIApp:
    """A dependency or a `database` function connects before the guard runs."""

    async def call(scope: Scope, receive: Receive, send: Send) -> None:
        has_responded = False

        async def note(message: Message) -> None:
            nonlocal has_responded
            has_responded = True
            await send(message)

        try:
            await app(scope, receive, note)
        except Exception as error:
            if has_responded or not expects_guard_errors(scope):
                raise
            await to_native(outage_response(error))(scope, receive, send)

    return call


class _ArrivalMiddleware:
    def __init__(self, app: ASGIApp, owner: Starlette, flatten: Flatten) -> None:
        self.app = app
        """FastAPI follows this attribute through the stack, to find out whether it is instrumented."""
        self._owner, self._flatten = owner, flatten
        self._inner = PositionMiddleware(
            app, owner, flatten, lambda: _guards_with_positions(owner.routes, flatten)
        )
        # The application's lifespan can still add routes.
        self._guards = functools.cache(
            lambda: one_per_guard(each for _, _, each, _ in endpoints(owner.routes, flatten))
        )

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] not in ("http", "websocket") or _TAG in scope:
            return await self._serve(scope, receive, send)

        names = Headers(scope=scope).keys()
        tag = scope[_TAG] = tag_on_arrival(self._guards, scope.get("method", "GET"), path_of(scope), names)
        try:
            with in_request(tag):
                is_read = scope.get("method") in READ_METHODS
                await (_explaining(self._serve, tag) if is_read else self._serve)(scope, receive, send)
        finally:
            tag.has_ended = True

    async def _serve(self, scope: Scope, receive: Receive, send: Send) -> None:
        scope.setdefault(RECEIVED_AT, time.monotonic())
        send = await adding_etag(self._owner.routes, self._flatten, scope, send, self._inner.takes_position)
        with tracking(scope) if scope.get("method", "GET") not in READ_METHODS else nullcontext():
            await self._inner(scope, receive, send)


def _explaining(app: ASGIApp, tag: RequestTag) -> ASGIApp:
    """Replace the 500 of a read that has tried to change a protected row."""

    async def call(scope: Scope, receive: Receive, send: Send) -> None:
        has_responded = is_replaced = False

        async def replace() -> bool:
            if response := explain_failed_read(tag, scope["method"], path_of(scope)):
                await to_native(response)(scope, receive, send)
            return response is not None

        async def pass_on(message: Message) -> None:
            nonlocal has_responded, is_replaced
            if message["type"] == "http.response.start":
                has_responded = True
                is_replaced = message["status"] == 500 and await replace()
            if not is_replaced:
                await send(message)

        try:
            await app(scope, receive, pass_on)
        except Exception:
            if not has_responded:
                await replace()
            raise

    return call


def tracking(scope: Scope) -> AbstractContextManager[None]:
    return tracking_request(has_grant="ringfence-grant" in Headers(scope=scope))


def _note_arrivals(app: Starlette, flatten: Flatten) -> None:
    """Wrap the whole stack, because `add_middleware` would let later middleware run first."""
    plain_build = app.build_middleware_stack

    def build() -> ASGIApp:
        stack = plain_build()
        # OpenTelemetry instruments an application only if its stack starts with this class.
        if not isinstance(stack, ServerErrorMiddleware):
            return _ArrivalMiddleware(stack, app, flatten)
        stack.app = _ArrivalMiddleware(stack.app, app, flatten)
        return stack

    app.build_middleware_stack = build  # type: ignore[method-assign]


def _check_at_startup(app: Starlette, flatten: Flatten, check: Check) -> None:
    plain_lifespan = app.router.lifespan_context

    @asynccontextmanager
    async def lifespan(owner: Any) -> AsyncIterator[Any]:
        # The application's own lifespan opens the pools.
        async with plain_lifespan(owner) as state:
            scope = {
                "type": "http",
                "method": "POST",
                "path": "/",
                "query_string": b"",
                "headers": [],
                "app": app,
            }
            for _, path, endpoint, route in endpoints(app.routes, flatten):
                with checking(endpoint), tracking_request(has_grant=False):
                    # A `Host` route can supply further parameters.
                    if not any(hasattr(each, "host") for each in app.routes):
                        require_parameters(endpoint.route, path, re.findall(r"{\*?(\w+)}", path))
                    await check(endpoint, route, scope | {"state": dict(state or {})})
            yield state

    app.router.lifespan_context = lifespan


async def check_factory(endpoint: Endpoint, route: object, scope: Scope) -> None:
    """Check the connection from a Starlette endpoint's `database` function."""

    def check() -> None:
        with _context(endpoint.database(), "__enter__", "`async def`") as db:
            endpoint.guard.check(db)

    if not (endpoint.fixed_route or callable(endpoint.database)):
        return await _check_lender(endpoint)
    if endpoint.route.protected:
        return  # Only a real request has the connection, so the first write checks it.
    if not inspect.iscoroutinefunction(endpoint.handler):
        return await run_in_threadpool(check)
    async with _context(endpoint.database(), "__aenter__", "plain `def`") as db:
        await endpoint.guard.check_async(db)


async def _check_lender(endpoint: Endpoint) -> None:
    lender = lender_of(endpoint.database)

    def check() -> None:
        with lender.connect() as db:
            endpoint.guard.check(db)

    if not lender.is_async:
        return await run_in_threadpool(check)
    async with lender.connect() as db:
        await endpoint.guard.check_async(db)


def _context(value: Any, method: str, other_style: str) -> Any:
    if hasattr(value, method):
        return value
    if hasattr(value, "__enter__") or hasattr(value, "__aenter__"):
        raise ConfigurationError(f"a handler with this `database` must be {other_style}")
    raise ConfigurationError(
        "`database` must return a context manager; pass `pool.connection` or a `sessionmaker`"
    )
