"""Keeps agents from the undeclared routes of a Django project."""

import functools
import sys

from django.core.exceptions import BadRequest, PermissionDenied
from django.http import Http404, HttpRequest
from django.urls import URLResolver, get_resolver

from .._route.sharing import READ_METHODS
from .._web.screening import SCREENING, Screening, one_per_guard, refuser_among
from .._web.startup import Endpoint
from .closed import closed_by
from .patches import after_authentication, wrap_rest_framework
from .views import declared_by, is_rest_framework, writes_of


@functools.lru_cache(64)
def screeners_of(resolver: URLResolver) -> list[Endpoint]:
    found = (declared_by(callback, method) for method, _, _, callback in writes_of(resolver, "/"))
    screeners = one_per_guard(filter(None, found))
    if screeners and _uses_rest_framework():
        wrap_rest_framework()
    return screeners


def screen(request: HttpRequest, callback: object) -> None:
    """Decide about a request, now or after the view's authentication. `screening_of` has the result."""
    own_urls = get_resolver(getattr(request, "urlconf", None))
    if not (screeners := one_per_guard([*screeners_of(get_resolver()), *screeners_of(own_urls)])):
        return

    method = request.method or ""
    declared = None if method in READ_METHODS else declared_by(callback, method)
    closed = closed_by(callback, method)
    screening = Screening(
        screeners, declared, method, request.path_info, request.headers, closed.reason if closed else None
    )
    setattr(request, SCREENING, screening)
    if not is_rest_framework(callback):
        # Django would add `Vary: Cookie` to a page that does not depend on the session.
        session = getattr(request, "session", None)
        was_accessed = getattr(session, "accessed", True)
        screening.ask(request, _status_of)
        if screening.is_read and session is not None and not was_accessed:
            session.accessed = False
    # A plain view can also pass its request on to one of that framework.
    if screening.to_ask and _uses_rest_framework():
        after_authentication(request, lambda authenticated: screening.ask(authenticated, _status_of))


def refuser_of(request: HttpRequest, callback: object, method: str) -> Endpoint | None:
    """Return the endpoint that answers a lookup, if its write would be refused."""
    if declared_by(callback, method):
        return None
    own_urls = get_resolver(getattr(request, "urlconf", None))
    return refuser_among([*screeners_of(get_resolver()), *screeners_of(own_urls)], method, request.path_info)


def screening_of(request: object) -> Screening | None:
    return getattr(request, SCREENING, None)


def _uses_rest_framework() -> bool:
    return "rest_framework.views" in sys.modules


def _status_of(error: Exception) -> int:
    if isinstance(error, BadRequest | Http404 | PermissionDenied):
        return 403
    # The errors of Django REST framework have their status.
    status = getattr(error, "status_code", None)
    return status if isinstance(status, int) else 500
