"""Takes a read position when an agent's request arrives at a Django project, and adds it to the response."""

import functools
from typing import Any

from django.core.signals import request_started
from django.dispatch import receiver
from django.http import HttpRequest, HttpResponse
from django.urls import Resolver404, URLResolver, get_resolver

from .._common.rejection import Json
from .._protection.etags import read_of
from .._protection.positions import ARRIVAL, READ_POSITION, Arrival, arrive, unavailable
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
        return str(read_value(alias, READ_POSITION))
    except Exception as error:
        raise unavailable(error) from error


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
            endpoint = declared_by(resolve_on_arrival(environ, scope).func, method)
        except Resolver404:
            endpoint = None
        readers = (functools.partial(_read_position, alias) for alias in aliases)
        request[_PENDING] = arrive(readers, method, names, endpoint.route if endpoint else None)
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

    match, direct = request.resolver_match, None
    if match and (read := read_of(view_of(match.func, "get"))):
        direct = read.direct(match.kwargs, request.META.get("QUERY_STRING", ""))
    for name, value in arrival.headers(request.method, response.status_code, response, direct).items():
        response[name] = value
