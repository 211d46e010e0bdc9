"""Reads the version for a Django view with `etag` when its request arrives."""

import io
from contextlib import nullcontext, suppress
from typing import Any

from django.conf import settings
from django.core.handlers.asgi import ASGIRequest
from django.core.handlers.wsgi import get_path_info
from django.core.signals import request_started
from django.dispatch import receiver
from django.urls import ResolverMatch, get_resolver
from django.utils import translation

from ..._common.log import guard_log as log
from .._common.rejection import Json
from .._database.coroutines import run_blocking
from .._protection.etags import ARRIVAL_VERSION, EtagRead, read_of
from .database import Django
from .router import route_reads
from .views import view_of


def read_value(alias: str, query: str, *parameters: object) -> Any:
    db = Django(alias)
    # A failure must not abort the application's transaction.
    with db.atomic() if db.in_transaction() else nullcontext():
        return run_blocking(db.value(query, *parameters))


def resolve_on_arrival(environ: Json | None, scope: Json | None) -> ResolverMatch:
    path = get_path_info(environ) if environ else ASGIRequest(scope or {}, io.BytesIO()).path_info
    with translation.override(translation.get_language_from_path(path) or settings.LANGUAGE_CODE):
        return get_resolver().resolve(path)


@receiver(request_started)
def _read_on_arrival(environ: Json | None = None, scope: Json | None = None, **_: object) -> None:
    request = environ or scope or {}
    if request.get("REQUEST_METHOD", request.get("method")) not in ("GET", "HEAD"):
        return

    # Django reports an unknown URL or a broken URL configuration itself, when it routes the request.
    with suppress(Exception):
        # Reading the patterns imports the views.
        if not (get_resolver().url_patterns and EtagRead.is_used):
            return
        match = resolve_on_arrival(environ, scope)
        if (read := read_of(view_of(match.func, "get"))) and read.has_etag:
            # Middleware may load the row before the view can tell that the reader is a person.
            route_reads(is_agents=True)
            request[ARRIVAL_VERSION] = (read, match.kwargs, read.headers(match.kwargs))


def arrival_headers(request: Any, read: EtagRead, params: Json) -> dict[str, str]:
    if not request.resolver_match:
        return read.headers(params)  # A test has called the view directly, so no middleware has run.

    early = getattr(request, "scope", request.META).get(ARRIVAL_VERSION)
    if early and early[:2] == (read, request.resolver_match.kwargs):
        return dict(early[2])
    log.warning(
        "a read of %s has no ETag, because the guard did not see it arrive; "
        "call `ringfence.guard.django.start`, and route the view through ROOT_URLCONF; "
        "a decorator around the view hides it unless it uses `functools.wraps`",
        read.resource,
    )
    return {}
