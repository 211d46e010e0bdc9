"""Guards the views of Django and Django REST framework, on the PostgreSQL backend with psycopg 3."""

import asyncio
import functools
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from typing import Any

from asgiref.sync import async_to_sync, iscoroutinefunction, sync_to_async
from django.conf import settings
from django.db import DEFAULT_DB_ALIAS, connections
from django.http import HttpRequest, HttpResponse, HttpResponseNotAllowed, JsonResponse
from django.urls import get_resolver, path
from django.utils.deprecation import MiddlewareMixin
from django.utils.module_loading import import_string
from typing_extensions import Unpack

from ..errors import ConfigurationError
from ._common import messages
from ._common.messages import Request, Response
from ._common.rejection import Rejection
from ._database.connection import Connection, open_with_timeout
from ._database.coroutines import run_blocking
from ._django.closed import warn_of_closed_parts
from ._django.database import Django, connection_of
from ._django.direct_reads import warn_of_unreadable
from ._django.etags import arrival_headers, read_value
from ._django.messages import from_native, hide_version, read_request, render_error, request_among, to_native
from ._django.models import naming_rejection, protect_models, require_protected
from ._django.other_databases import checking_other_databases
from ._django.patches import count_durable_blocks
from ._django.positions import accept_arrival, add_position, environment_of, limit_caching_of
from ._django.router import PrimaryRouter, route_reads
from ._django.screening import refuser_of, screen, screeners_of, screening_of
from ._django.tags import tag_requests
from ._django.tests import require_checkable, support_tests
from ._django.view_sets import Selector, ViewSets
from ._django.views import (
    METHODS,
    declared_by,
    endpoint_for,
    endpoints,
    is_rest_framework,
    reads_of,
)
from ._guard import Guard
from ._protection.caching import limit_caching
from ._protection.etags import EtagRead, is_agents_read
from ._protection.positions import require_arrival
from ._route import siblings
from ._route.operations import Operations
from ._route.route import DISCOVERY_PATH, WRITE_METHODS, Route, RouteOptions
from ._route.sharing import READ_METHODS
from ._web.discovery import discovery_document
from ._web.endpoints import MAX_BODY_BYTES, OperationEndpoint, for_retry
from ._web.people import counting_commits, serve_effect
from ._web.screening import require_screened
from ._web.startup import Endpoint, answer_lookup, checking, served_by
from ._write.lookup import GUARD_HEADER, LOOKUP_HEADER, OUTCOME_HEADER
from ._write.write import Write

__all__ = [
    "LookupMiddleware",
    "PrimaryRouter",
    "connect",
    "discovery",
    "endpoint",
    "etag",
    "guard_router",
    "guarded",
    "problem_response",
    "protect_models",
    "start",
]

_UNGUARDED = object()
_FOR_PERSON = object()


def connect(using: str = DEFAULT_DB_ALIAS) -> Connection:
    """Open a connection with the settings in `DATABASES`. Pass this function to `Guard`."""
    database = connection_of(using)
    connection = open_with_timeout(**database.get_connection_params(), autocommit=True)
    if role := database.settings_dict["OPTIONS"].get("assume_role"):
        connection.execute("SELECT set_config('role', %s, false)", [role])
    return connection


def guarded(
    guard: Guard,
    resource: str,
    action: str,
    *,
    methods: Sequence[str] = WRITE_METHODS,
    using: str = DEFAULT_DB_ALIAS,
    **options: Unpack[RouteOptions],
) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Guard `view(request, write, **parameters)`, which may be `async`.

    The view is a function, or a method of a `View`, an `APIView` or a `ViewSet`. Put this below `api_view`
    and `action`. It runs in `transaction.atomic(using)`, and returns a response or JSON. Other `methods` get
    a 405. `options` are those of `Route`. A `protected` view gets no `write`, and can also serve reads.

    The guard checks only the database `using`. In another one, it rejects an agent's updates and deletions,
    but misses those that are made by a database function, through a database view, or in an external effect.

    For a class from another package, assign the method, as in `Detail.put = guarded(…)(Detail.put)`.
    """
    route = Route(resource, action, **options)
    if isinstance(methods, str):
        raise ConfigurationError("methods is a string; pass a list of names")
    allowed = [method.upper() for method in methods]
    support_tests(guard, using)
    tag_requests()
    count_durable_blocks()

    def decorate(handler: Callable[..., Any]) -> Callable[..., Any]:
        endpoint = Endpoint(guard, route, handler, using)

        def execute(args: tuple[Any, ...], params: dict[str, Any]) -> Any:
            """Respond, or return `_UNGUARDED` or `_FOR_PERSON` if the caller is to run the handler."""

            def invoke(*added: Write) -> Any:
                # Django's async queries run in the thread that calls `async_to_sync`, so in its transaction.
                call = async_to_sync(handler) if iscoroutinefunction(handler) else handler
                return call(*args, *added, **params)

            def run(write: Write) -> Any:
                return invoke(*endpoint.arguments(write))

            native = request_among(args)
            if route.protected and native.method in READ_METHODS and native.method not in allowed:
                return _UNGUARDED
            if outer := endpoint.enclosing_write(native.headers):
                return outer.call(route, read_request(native, params, route.form), run)

            account = endpoint.account_of(native)
            if endpoint.is_person(account, native.headers):
                return (
                    _serve_persons_effect(endpoint, native, params, invoke) if route.effect else _FOR_PERSON
                )
            if native.method not in allowed:
                return HttpResponseNotAllowed(allowed)
            if rejection := naming_rejection(using):
                return problem_response(rejection)
            route_reads(is_agents=True)
            hide_version(native, endpoint)

            request = read_request(native, params, route.form)
            request.account, request.declared.handler = account, endpoint.name
            if native.resolver_match:  # A test can call the view without any middleware.
                require_screened(guard, request, screening_of(native))
                require_arrival(route, request.headers, environment_of(native))
            return to_native(_write(endpoint, route, request, lambda write: from_native(native, run(write))))

        def view(*args: Any, **params: Any) -> Any:
            response = execute(args, params)
            if response is _FOR_PERSON:
                with counting_commits(endpoint, request_among(args).method):
                    return handler(*args, **params)
            return handler(*args, **params) if response is _UNGUARDED else response

        async def async_view(*args: Any, **params: Any) -> Any:
            response = await execute_async(args, params)
            if response is _FOR_PERSON:
                with counting_commits(endpoint, request_among(args).method):
                    return await handler(*args, **params)
            return await handler(*args, **params) if response is _UNGUARDED else response

        async def execute_async(args: tuple[Any, ...], params: dict[str, Any]) -> Any:
            if not route.effect:
                return await sync_to_async(execute)(args, params)
            # Django cancels a view whose client disconnects, which would leave the effect's outcome unknown.
            task = asyncio.ensure_future(sync_to_async(execute)(args, params))
            try:
                return await asyncio.shield(task)
            finally:
                await asyncio.wait([task])

        wrapper: Any = async_view if iscoroutinefunction(handler) else view
        functools.update_wrapper(wrapper, handler)
        vars(wrapper)[METHODS] = allowed
        endpoint.attach(wrapper)
        return wrapper  # type: ignore[no-any-return]

    return decorate


def _write(declared: Endpoint, route: Route, request: Request, run: Callable[[Write], Response]) -> Response:
    def call(write: Write) -> Response:
        # An external effect is declared to act outside the guard's database.
        is_checked = route.protected and not route.effect
        with checking_other_databases(declared.database) if is_checked else nullcontext():
            return run(write)

    db, native = Django(declared.database), request.native
    request.render_error = functools.partial(render_error, native)
    require_checkable(db, route, request)
    if native.resolver_match:
        request.declared.is_shared = _is_shared(native, route)
    return declared.guard.execute(db, route, request, call, commit=not db.in_transaction())


def endpoint(
    guard: Guard,
    view: Callable[..., Any],
    operations: Operations,
    *,
    prefix: str,
    using: str = DEFAULT_DB_ALIAS,
    max_body_bytes: int = MAX_BODY_BYTES,
) -> Callable[..., Any]:
    """Return a view that guards `view`, whose requests name their operations, and which may be `async`.

    A write runs on the database `using`. See `ringfence.guard.starlette.endpoint` for the rest.
    """
    declared = OperationEndpoint(guard, operations, prefix, view, using, max_body_bytes)
    support_tests(guard, using)
    tag_requests()
    count_durable_blocks()

    def sync_view(native: HttpRequest, **params: Any) -> Any:
        response = _serve_operation(declared, native, params)
        return view(native, **params) if response is None else response

    async def async_view(native: HttpRequest, **params: Any) -> Any:
        response = await sync_to_async(_serve_operation)(declared, native, params)
        return await view(native, **params) if response is None else response

    wrapper: Callable[..., Any] = async_view if iscoroutinefunction(view) else sync_view
    functools.update_wrapper(wrapper, view)
    # The guard would otherwise look for its declaration on the methods of the view's class.
    for name in ("view_class", "cls", "actions"):
        vars(wrapper).pop(name, None)
    vars(wrapper)[METHODS] = WRITE_METHODS
    declared.attach(wrapper)
    return wrapper


def _serve_operation(
    declared: OperationEndpoint, native: HttpRequest, params: dict[str, Any]
) -> HttpResponse | None:
    """Respond, or return `None` if the caller is to run the view."""
    is_agents, account = declared.caller(native, screening_of(native))
    if not is_agents:
        return None

    route_reads(is_agents=True)
    request = read_request(native, params, form=False)
    request.account = account
    try:
        route = declared.admit(request, screening_of(native), environment_of(native))
    except Rejection as rejection:
        return problem_response(rejection)
    if not route:
        return None
    if refusal := naming_rejection(declared.database):
        return problem_response(refusal)

    view = async_to_sync(declared.handler) if iscoroutinefunction(declared.handler) else declared.handler

    def run(_: Write) -> Response:
        return run_blocking(declared.handle(lambda: from_native(native, view(native, **params))))

    return to_native(for_retry(request, _write(declared, route, request, run)))


def _serve_persons_effect(
    endpoint: Endpoint, native: Any, params: dict[str, Any], run: Callable[[], Any]
) -> Any:
    request = read_request(native, params, endpoint.route.form)
    request.render_error = functools.partial(render_error, native)
    result = run_blocking(serve_effect(endpoint, request, run, functools.partial(from_native, native)))
    return to_native(result) if isinstance(result, Response) else result


def guard_router(
    guard: Guard,
    *routers: Any,
    exclude: Collection[Selector] = (),
    options: Mapping[Selector, Mapping[str, Any]] | None = None,
    direct: bool | Collection[type] = False,
    summary: bool = False,
    store_response: bool = False,
    using: str = DEFAULT_DB_ALIAS,
) -> None:
    """Guard the writes of all view sets with `positions`, under the resources of `protect_models`.

    The actions are `create`, `edit` and `delete`, also for bulk routes. An extra action has its own name, or
    one such as `star.post` if it has several write methods. If a URL lacks the row's key, its resource is
    the collection, such as `shop/product`, and it covers all rows. A view set stays closed to agents unless
    its `queryset` has a model with its own resources, whose rows, parts and children are all in the database
    `using`. Handlers that you have decorated stay as they are.

    The guard cannot see what a serializer omits, so a `retrieve` in `direct` that shows less would excuse an
    edit that the agent has not seen. Call this without `direct` for such an API version. If a header selects
    the version, add a separate route that always shows everything.

    A write to a model in `parts` changes its parent's resource, which the part's URL does not name. So its
    view set stays closed until you give it a `resource` in `options`. An agent's lease must then cover that
    name and the parent.

    Args:
        guard: The guard.
        routers: Routers with all their view sets, or lists of URL patterns that include routers.
        exclude: The view sets, or pairs such as `(Products, "delete")`, to leave closed. List those that
            act outside the database. To open a search, list it both here and in `unguarded`.
        options: The `resource`, the `action` or the options of `Route`, for a view set or a pair.
        direct: The view sets whose `retrieve` shows all of its resource in every API version, or `True` for
            all of them. An agent's read then resolves a conflict, and has an ETag.
        summary: Whether approvers see what each write changes. This promises that a rollback undoes all that
            the handlers do. A bulk write then waits only if a row that it changes needs approval.
        store_response: Whether responses may be stored for retries despite `Cache-Control: no-store`.
        using: The database.
    """
    view_sets = ViewSets(routers, exclude, options or {}, direct, summary, using)
    view_sets.guard(functools.partial(guarded, guard, using=using, store_response=store_response))
    guard._services.uses_positions = True


def etag(
    guard: Guard, resource: str | None, *, using: str = DEFAULT_DB_ALIAS, direct: bool | None = None
) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Add the version of a protected resource to an agent's reads of a view.

    `resource` is a format string over the URL parameters. The application must call `start`.
    `direct` declares that the view shows all of the resource, which then gets its own read position.
    Default: true, unless another read of the resource is declared direct.
    If its URL has a slug instead of the key, pass `None`, and set the response's `Ringfence-Resource`.
    """
    guard._services.uses_positions |= bool(direct)
    read = EtagRead(resource, functools.partial(read_value, using), using, direct)

    def headers_for(request: Any, params: dict[str, Any]) -> dict[str, str] | None:
        if request.method not in ("GET", "HEAD"):
            return None
        route_reads(is_agents := is_agents_read(request.headers))
        return arrival_headers(request, read, params) if is_agents and read.has_etag else {}

    def decorate(handler: Callable[..., Any]) -> Callable[..., Any]:
        def view(*args: Any, **params: Any) -> Any:
            headers = headers_for(request_among(args), params)
            return _tagged(handler(*args, **params), headers)

        async def async_view(*args: Any, **params: Any) -> Any:
            headers = await sync_to_async(headers_for)(request_among(args), params)
            return _tagged(await handler(*args, **params), headers)

        wrapper: Callable[..., Any] = async_view if iscoroutinefunction(handler) else view
        read.attach(functools.update_wrapper(wrapper, handler))
        return wrapper

    return decorate


def _tagged(response: HttpResponse, headers: dict[str, str] | None) -> HttpResponse:
    if headers is None:
        return response
    for name, value in headers.items() if response.status_code < 300 else ():
        response.setdefault(name, value)
    limit_caching(response.headers)
    return response


class LookupMiddleware(MiddlewareMixin):
    """Answers lookups, sends read positions and checks undeclared routes. Put this last in `MIDDLEWARE`.

    A job's lookups must pass your login middleware, so give the worker's HTTP client to `take`, as in
    `client.take(job_id, http=http)`. If the login selects a database, also list its header in `routing`.
    """

    def process_request(self, request: HttpRequest) -> HttpResponse | None:
        """Refuse an agent's read for which no position could be taken."""
        arrival = accept_arrival(request)
        return problem_response(arrival.rejection) if arrival and arrival.rejection else None

    def process_view(self, request: HttpRequest, callback: Any, *_: object) -> HttpResponse | None:
        """Respond to a lookup, or to an agent's write to an undeclared route, instead of the view."""
        if request.method not in READ_METHODS:
            # A decorator above `guarded`, such as `condition`, may check the header too.
            hide_version(request, declared_by(callback, request.method or ""))
            screen(request, callback)
            return _refusal_of(request)
        if request.method != "GET" or LOOKUP_HEADER not in request.headers:
            screen(request, callback)
            return None
        answer = answer_lookup(
            request.headers,
            lambda method: endpoint_for(callback, method) or refuser_of(request, callback, method),
            lambda endpoint: endpoint.account_of(_view_request(request, callback)),
        )
        return to_native(answer) if answer else None

    def process_response(self, request: HttpRequest, response: HttpResponse) -> HttpResponse:
        """Add a position to the response of a read, and `Ringfence-Guard` to that of a write."""
        # Django REST framework has reported a refusal in the application's own format.
        if refusal := _refusal_of(request):
            return refusal

        add_position(request, response)
        limit_caching_of(request, response)
        match = request.resolver_match
        if (
            OUTCOME_HEADER in response
            and match
            and (endpoint := endpoint_for(match.func, request.method or ""))
        ):
            response.setdefault(GUARD_HEADER, endpoint.guard._id)
        return response


def _refusal_of(request: HttpRequest) -> HttpResponse | None:
    screening = screening_of(request)
    return problem_response(screening.rejection) if screening and screening.rejection else None


def _view_request(request: HttpRequest, callback: Any) -> object:
    """Return the request as the view would get it. Django REST framework's authenticates on first use."""
    if not is_rest_framework(callback):
        return request
    view = callback.cls(**callback.initkwargs)
    view.action_map = getattr(callback, "actions", {})
    view.setup(request)
    return view.initialize_request(request)


def start() -> None:
    """Check the database of every guarded view, and start their guards.

    Call this at the end of `wsgi.py` or `asgi.py`, so that an unsupported set-up stops the server.
    """
    # An ASGI server imports the application in its event loop, where Django forbids queries.
    with ThreadPoolExecutor(1) as thread:
        thread.submit(_start).result()


def _start() -> None:
    found = [(endpoint, callback) for _, _, endpoint, callback in endpoints(get_resolver(), "/")]
    by_database: dict[tuple[Guard, str], Endpoint] = {}
    for endpoint, callback in found:
        by_database.setdefault((endpoint.guard, endpoint.database), endpoint)
        with checking(endpoint):
            _require_async_support(callback)

    try:
        for endpoint in by_database.values():
            with checking(endpoint):
                endpoint.guard.check(Django(endpoint.database))
                endpoint.guard._prepare_schema()
                require_protected(endpoint.database)
    finally:
        for connection in connections.all(initialized_only=True):
            connection.close()
            # A server may fork next, and its workers must not share the connections of a pool.
            if connection.settings_dict["OPTIONS"].get("pool"):
                getattr(connection, "close_pool", bool)()

    warn_of_unreadable(get_resolver())
    warn_of_closed_parts(get_resolver(), [guard for guard, _ in by_database])
    if screeners_of(get_resolver()):
        _require_middleware()

    for guard in dict.fromkeys(guard for guard, _ in by_database):
        guard.start()


def _require_middleware() -> None:
    classes = (import_string(name) for name in settings.MIDDLEWARE)
    if not any(isinstance(each, type) and issubclass(each, LookupMiddleware) for each in classes):
        raise ConfigurationError(
            "the guard does not see the project's other views, so agents could write through them; "
            'put "ringfence.guard.django.LookupMiddleware" last in MIDDLEWARE'
        )


def _require_async_support(callback: Any) -> None:
    exempt = getattr(callback, "_non_atomic_requests", ())
    atomic = [
        name
        for name, each in settings.DATABASES.items()
        if each.get("ATOMIC_REQUESTS") and name not in exempt
    ]
    if atomic and iscoroutinefunction(callback):
        raise ConfigurationError(
            "Django has no ATOMIC_REQUESTS for async views; add `transaction.non_atomic_requests`"
        )


def problem_response(rejection: Rejection) -> HttpResponse:
    """Return the response for a rejection outside a guarded view."""
    return to_native(messages.problem_response(rejection))


def _is_shared(request: HttpRequest, route: Route) -> bool | None:
    resolver = get_resolver(getattr(request, "urlconf", None))

    def served() -> Iterator[siblings.Served]:
        return served_by(each[:3] for each in endpoints(resolver, "/"))

    return siblings.is_shared(resolver, len(resolver.url_patterns), served, route)


def _discovery_view(request: HttpRequest) -> HttpResponse:
    resolver = get_resolver(getattr(request, "urlconf", None))
    found = list(endpoints(resolver, "/"))
    callbacks = {endpoint: callback for _, _, endpoint, callback in found}

    def identify(endpoint: Endpoint) -> str | None:
        return endpoint.account_of(_view_request(request, callbacks[endpoint]))

    return JsonResponse(discovery_document((each[:3] for each in found), reads_of(resolver), identify))


discovery = path(DISCOVERY_PATH.removeprefix("/"), _discovery_view)
"""The URL pattern of the discovery document, for the root `urlpatterns`."""
