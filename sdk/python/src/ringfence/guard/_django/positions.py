"""Takes a read position when an agent's request arrives at a Django project, and adds it to the response."""

import functools
from typing import Any

from django.core.signals import request_started
from django.dispatch import receiver
from django.http import HttpRequest, HttpResponse
from django.urls import Resolver404, ResolverMatch, URLResolver, get_resolver

from .._common.rejection import Json
from .._protection.caching import limit_caching
from .._protection.etags import read_of
from .._protection.positions import ARRIVAL, Arrival, DirectRead, arrive, begin_read, unavailable
from .._route.route import WRITE_METHODS
from .._route.sharing import wants_position
from .etags import read_value, resolve_on_arrival
from .messages import header_names
from .views import callbacks, declared_by, view_of

# The key for the `Arrival`, or the error that prevented it, until the middleware accepts it.
_PENDING = "ringfence.pending_arrival"


@functools.lru_cache(64)
def databases_with_positions(resolver: URLResolver) -> set[str]:
    aliases = set()
    for _, callback in callbacks(resolver, "/"):
        endpoints = filter(None, (declared_by(callback, method) for method in ("GET", *WRITE_METHODS)))
        aliases |= {each.database for each in endpoints if each.route.positions}
        if (read := read_of(view_of(callback, "get"))) and read.is_direct:
            aliases.add(read.source)
    return aliases


def _read_position(alias: str) -> str:
    try:
        return str(begin_read(functools.partial(read_value, alias))["read_position"])
    except Exception as error:
        raise unavailable(error) from error


def _direct_read(match: ResolverMatch | None, query: str | bytes) -> DirectRead | None:
    read = read_of(view_of(match.func, "get")) if match else None
    return read.direct(match.kwargs, query) if match and read else None


@receiver(request_started)
def _take_on_arrival(environ: Json | None = None, scope: Json | None = None, **_: object) -> None:
    request, names = environ or scope or {}, header_names(environ, scope)
    if not wants_position(names):
        return

    method = str(request.get("REQUEST_METHOD", request.get("method")))
    try:
        if not (aliases := databases_with_positions(get_resolver())):
            return
        try:
            match = resolve_on_arrival(environ, scope)
        except Resolver404:
            match = None
        endpoint = declared_by(match.func, method) if match else None
        route = endpoint.fixed_route if endpoint else None
        direct = _direct_read(match, request.get("QUERY_STRING") or request.get("query_string", ""))
        readers = {alias: functools.partial(_read_position, alias) for alias in aliases}
        request[_PENDING] = arrive(readers, method, names, route, direct)
    except Exception as error:
        # Django does not turn an error in this signal into a response.
        request[_PENDING] = error


def environment_of(request: Any) -> Json:
    environment: Json = getattr(request, "scope", request.META)
    return environment


def accept_arrival(request: HttpRequest) -> Arrival | None:
    """Note that the middleware is there to send the position."""
    environment = environment_of(request)
    pending: Arrival | Exception | None = environment.get(_PENDING)
    if isinstance(pending, Exception):
        raise pending
    if pending:
        environment[ARRIVAL] = pending
    return pending


def add_position(request: HttpRequest, response: HttpResponse) -> None:
    if not (arrival := environment_of(request).get(ARRIVAL)):
        return

    match = request.resolver_match
    direct = _direct_read(match, request.META.get("QUERY_STRING", ""))
    for name, value in arrival.headers(request.method, response.status_code, response, direct).items():
        response[name] = value


def limit_caching_of(request: HttpRequest, response: HttpResponse) -> None:
    if request.method in ("GET", "HEAD") and databases_with_positions(get_resolver()):
        limit_caching(response.headers)
