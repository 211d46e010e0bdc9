"""Guards Django views on the PostgreSQL backend with psycopg 3."""

import functools
import inspect
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import psycopg
from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.http import HttpRequest, HttpResponse, HttpResponseBase, HttpResponseNotAllowed, JsonResponse
from django.urls import URLResolver, get_resolver, path
from django.urls.converters import PathConverter
from django.utils.regex_helper import normalize
from typing_extensions import Unpack

from ..errors import ConfigurationError
from . import _messages
from ._connection import Connection
from ._database import Database
from ._guard import Guard
from ._messages import Request, Response
from ._rejection import Json, Rejection
from ._route import DECLARATION, DISCOVERY_PATH, WRITE_METHODS, Route, RouteOptions
from ._write import Write

__all__ = ["connect", "discovery", "guarded", "problem_response"]

_METHODS = "x_ringfence_methods"


def connect(using: str = DEFAULT_DB_ALIAS) -> Connection:
    """Open a connection with the settings in `DATABASES`. Pass this function to `Guard`."""
    database = connections[using]
    if getattr(database, "Database", None) is not psycopg:
        raise ConfigurationError(f"the database {using!r} is not PostgreSQL on psycopg 3; change its ENGINE")
    connection = psycopg.connect(**database.get_connection_params(), autocommit=True)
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
) -> Callable[[Callable[..., Any]], Callable[..., HttpResponse]]:
    """Guard `view(request, write, **parameters)`, a function or a method of a `View`.

    It runs in `transaction.atomic(using)`, and returns a response or JSON. Other `methods` get a 405.
    """
    route = Route(resource, action, **options)

    def decorate(handler: Callable[..., Any]) -> Callable[..., HttpResponse]:
        if inspect.iscoroutinefunction(handler):
            raise ConfigurationError(
                f"Django has no async transactions; make {handler.__name__} a plain `def`"
            )

        @functools.wraps(handler)
        def view(*args: Any, **params: Any) -> HttpResponse:
            request = _read_request(args[-1], params)
            if request.method not in methods:
                return HttpResponseNotAllowed(methods)

            def call(write: Write) -> Response:
                return _from_native(handler(*args, write, **params))

            db = _Django(connections[using])
            return _to_native(guard.execute(db, route, request, call, commit=not db.in_transaction()))

        vars(view).update({DECLARATION: guard.describe(route), _METHODS: methods})
        return view

    return decorate


def problem_response(rejection: Rejection) -> HttpResponse:
    """Return the response for a rejection outside a guarded view."""
    return _to_native(_messages.problem_response(rejection))


class _Django(Database):
    def in_transaction(self) -> bool:
        return bool(self.native.in_atomic_block or not self.native.settings_dict["AUTOCOMMIT"])

    def atomic(self) -> Any:
        return transaction.atomic(self.native.alias)

    async def _row(self, query: str, parameters: Sequence[object]) -> Any:
        with self.native.cursor() as cursor:
            cursor.execute(query, parameters)
            return cursor.fetchone()


def _read_request(request: object, params: Json) -> Request:
    if not isinstance(request, HttpRequest):
        raise ConfigurationError("a guarded view must be a plain Django view with named URL parameters")
    return Request(request.method or "", request.path, request.headers, params, request.body, request.GET)


def _from_native(response: Any) -> Response:
    if not isinstance(response, HttpResponseBase):
        response = JsonResponse(response, safe=False)
    if response.streaming:
        raise ConfigurationError("a streamed response cannot be stored for retries; return a complete body")
    if hasattr(response, "render"):
        response = response.render()
    return Response(response.status_code, dict(response.headers), response.content, response)


def _to_native(response: Response) -> HttpResponse:
    native: HttpResponse = response.native or HttpResponse(response.body, status=response.status)
    for name, value in response.headers.items():
        native[name] = value
    return native


def _declarations(resolver: URLResolver, prefix: str) -> Iterator[Json]:
    for entry in resolver.url_patterns:
        template = prefix + _template(entry.pattern)
        if isinstance(entry, URLResolver):
            yield from _declarations(entry, template)
            continue
        for method in WRITE_METHODS:
            view = getattr(getattr(entry.callback, "view_class", None), method.lower(), entry.callback)
            if method in getattr(view, _METHODS, ()):
                yield {"method": method, "path": template, **getattr(view, DECLARATION)}


def _template(pattern: Any) -> str:
    try:
        text, names = normalize(pattern.regex.pattern)[-1]
    except (NotImplementedError, ValueError):  # The expression cannot be reversed.
        return str(pattern)
    for name in names:
        star = "*" if isinstance(pattern.converters.get(name), PathConverter) else ""
        text = text.replace(f"%({name})s", f"{{{star}{name}}}")
    return text


def _discovery_view(request: HttpRequest) -> HttpResponse:
    return JsonResponse({"routes": list(_declarations(get_resolver(getattr(request, "urlconf", None)), "/"))})


discovery = path(DISCOVERY_PATH.removeprefix("/"), _discovery_view)
"""The URL pattern of the discovery document, for the root `urlpatterns`."""
