"""Finds the views behind the URLs of a Django project."""

import inspect
from collections.abc import Iterator
from typing import Any

from django.urls import URLResolver
from django.urls.converters import PathConverter
from django.utils.regex_helper import normalize

from .._protection.etags import read_of
from .._route.route import WRITE_METHODS
from .._web.discovery import ReadRoute
from .._web.startup import Endpoint, endpoint_of

# The attribute of a guarded view with the methods that it accepts.
METHODS = "x_ringfence_methods"
# The attribute of a view set's handler with the views that `guard_router` has made of it.
BY_METHOD = "x_ringfence_by_method"
# The attribute of a URL callback with the subclass that serves it, if `guard_router` has made one.
SUBCLASS = "x_ringfence_subclass"


def view_of(callback: Any, method: str) -> Any:
    if actions := getattr(callback, "actions", None):  # A ViewSet maps methods to its own names.
        name, view_set = actions.get(method, ""), getattr(callback, SUBCLASS, callback.cls)
        view = getattr(view_set, name, None)
        if derived := getattr(view, BY_METHOD, {}).get(method):
            return derived
        # The mixin's `partial_update` calls `update`. A guard's wrapper of it has the same module.
        is_inherited = name == "partial_update" and getattr(view, "__module__", "") == "rest_framework.mixins"
        return view_set.update if is_inherited and not endpoint_of(view) else view
    view = getattr(getattr(callback, "view_class", None), method, callback)
    if (
        getattr(view, "__module__", "") == "rest_framework.decorators"
    ):  # `api_view` keeps its function in a closure.
        return inspect.getclosurevars(view).nonlocals.get("func")
    return view


def is_rest_framework(callback: object) -> bool:
    return hasattr(getattr(callback, "cls", None), "initialize_request")


def endpoints(resolver: URLResolver, prefix: str) -> Iterator[tuple[str, str, Endpoint, Any]]:
    """Yield the method, path template, endpoint and URL callback of each guarded view."""
    for method, template, _, callback in writes_of(resolver, prefix):
        if endpoint := endpoint_for(callback, method):
            yield method, template, endpoint, callback


def endpoint_for(callback: Any, method: str) -> Endpoint | None:
    view = view_of(callback, method.lower())
    return endpoint_of(view) if method in getattr(view, METHODS, ()) else None


def declared_by(callback: object, method: str) -> Endpoint | None:
    # The decorator can also wrap a whole class-based view.
    return endpoint_of(view_of(callback, method.lower())) or endpoint_of(callback)


def writes_of(resolver: URLResolver, prefix: str) -> Iterator[tuple[str, str, Any, Any]]:
    """Yield each write method with each path template, and the view and URL callback that would serve it."""
    for template, callback in callbacks(resolver, prefix):
        for method in WRITE_METHODS:
            yield method, template, view_of(callback, method.lower()), callback


def reads_of(resolver: URLResolver) -> Iterator[ReadRoute]:
    for template, callback in callbacks(resolver, "/"):
        if read := read_of(view_of(callback, "get")):
            yield ReadRoute(template, read.resource)


def callbacks(resolver: URLResolver, prefix: str) -> Iterator[tuple[str, Any]]:
    for entry in resolver.url_patterns:
        template = prefix + _template(entry.pattern)
        if isinstance(entry, URLResolver):
            yield from callbacks(entry, template)
        else:
            yield template, entry.callback


def _template(pattern: Any) -> str:
    try:
        text, names = normalize(pattern.regex.pattern)[-1]
    except (NotImplementedError, ValueError):  # The expression cannot be reversed.
        return str(pattern)
    for name in names:
        star = "*" if isinstance(pattern.converters.get(name), PathConverter) else ""
        text = text.replace(f"%({name})s", f"{{{star}{name}}}")
    return text
