"""Derives the routes of the view sets of Django REST framework.

Each URL pattern gets its own subclass. The application's classes stay unchanged, because other view sets can
inherit from them, with another model or as an exception.
"""

import functools
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any

from asgiref.sync import iscoroutinefunction, markcoroutinefunction
from django.urls import URLPattern, URLResolver

from ..._common.log import guard_log as log
from ...errors import ConfigurationError
from .._common.rejection import Json
from .._protection.etags import EtagRead, read_of
from .._protection.naming import Naming
from .._route.route import WRITE_METHODS, RouteOptions, require_parameters
from .._web.startup import endpoint_of
from .closed import CLOSED, Closed
from .direct_reads import ROWS, Rows, naming_members
from .etags import read_value
from .models import resources_in
from .placement import Placement
from .views import BY_METHOD, SUBCLASS, declared_by, is_rest_framework, view_of

View = Callable[..., Any]
Selector = type | tuple[type, str]
"""A view set, or a view set and one of its actions."""

_ACTIONS = {"put": "edit", "patch": "edit", "delete": "delete"}
_OPTIONS = {"resource", "action", *RouteOptions.__annotations__}
# The attribute of a replaced callback with the router's own.
_ORIGINAL = "x_ringfence_original"


class _Url:
    """A URL pattern of a view set. `params` includes the parameters of the patterns that include it."""

    def __init__(self, pattern: URLPattern, params: set[str], using: str) -> None:
        self.pattern, self.params = pattern, params
        self.callback: Any = getattr(pattern.callback, _ORIGINAL, pattern.callback)
        self.view_set: Any = self.callback.cls
        self._model: Any = getattr(self._setting("queryset"), "model", None)

        # A write to a part changes its parent's resource, which its URL does not name.
        resources = resources_in(using)
        naming = resources.namings.get(self._model._meta.concrete_model) if self._model else None
        self._naming: Naming | None = None if naming and naming.is_part else naming
        self._parent = naming.collection if naming and naming.is_part else None
        self.closed: dict[str, Closed] = {}

        self._placement = naming and Placement(
            self.view_set.__name__, self._setting("queryset"), resources.sharing(naming), using
        )

    def _setting(self, name: str) -> Any:
        return self.callback.initkwargs.get(name, getattr(self.view_set, name, None))

    def handler(self, method: str) -> View:
        handler: View = getattr(self.view_set, self.callback.actions[method])
        return handler

    def guarded_view(
        self, method: str, declaration: Json, guarded: Callable[..., Callable[[View], View]]
    ) -> View:
        def is_guarded(request: Any) -> bool:
            return bool(endpoint and endpoint.enclosing_write(request.headers))

        handler = self.handler(method)
        # With `effect`, the owner has declared that the handler acts outside the guard's database.
        if self._placement and not declaration.get("effect"):
            handler = self._placement.checking(handler, is_guarded)

        view = guarded(**declaration)(handler)
        endpoint = endpoint_of(view)
        assert endpoint
        require_parameters(endpoint.route, str(self.pattern.pattern), list(self.params))
        return view

    def undeclared_writes(self) -> Iterator[tuple[str, str]]:
        """Yield each write method that has no decorator of the guard, with its action."""
        served = {*self._setting("http_method_names")} & {*map(str.lower, WRITE_METHODS)}
        names = {method: name for method, name in self.callback.actions.items() if method in served}
        extra = {name for each in self.view_set.get_extra_actions() for name in each.mapping.values()}

        for method, name in names.items():
            if declared_by(self.callback, method):
                continue
            if name not in extra:
                yield method, _ACTIONS.get(method, name)
            elif list(names.values()).count(name) > 1:
                # An approval does not name the method, so one for POST would also fit DELETE.
                yield method, f"{name}.{method}"
            else:
                yield method, name

    def row_resource(self) -> str | None:
        """Return the template of the resource, if the URL has its key."""
        param = self._setting("lookup_url_kwarg") or self._setting("lookup_field")
        if not self._naming or param not in self.params:
            return None

        has_key = self._lookup_field() in _key_fields(self._model, self._naming)
        return f"{self._naming.collection}/{{{param}}}" if has_key else None

    def _lookup_field(self) -> Any:
        lookup, meta = self._setting("lookup_field"), self._model._meta
        fields = (
            [meta.pk] if lookup == "pk" else [it for it in meta.fields if lookup in (it.name, it.attname)]
        )
        return fields[0] if fields else None

    def declaration(self, action: str, own: Json, summary: bool) -> Json | None:
        """Return the arguments of `guarded`, or `None` if the resource is not known."""
        derived: Json = {"action": action, "protected": True, "escape": True}
        derived |= {"creates": action == "create", "summary": summary}
        if "resource" in own:
            return derived | own
        if not self._naming:
            return None
        if resource := self.row_resource():
            return derived | own | {"resource": resource}

        # The URL does not name the rows, so the rules of any of them may apply. A dry run shows which do.
        collection, covers = self._naming.collection, own.get("covers", ())
        if action != "create" and not (derived | own)["summary"] and not isinstance(covers, str):
            covers = [f"{collection}/**", *covers]
        return derived | own | {"resource": collection, "covers": covers}

    def close(self, method: str) -> Closed:
        """Record why a write has no declaration."""
        cause = "it has no `queryset` of a model with its own resources"
        if self._parent:
            cause = f"{self._model._meta.label} is a part of {self._parent}, by `parts` of `protect_models`"
        self.closed[method] = Closed(self.view_set.__name__, cause, is_part=bool(self._parent))
        return self.closed[method]

    def can_be_direct(self) -> bool:
        """Another format can show less of the resource, and `etag` makes its own declaration."""
        has_suffix = self.view_set.settings.FORMAT_SUFFIX_KWARG in self.params
        if not self._naming or self.callback.actions.get("get") != "retrieve" or has_suffix:
            return False

        # Under another key, several rows or models can share a resource, of which this read shows one.
        is_own_resource = self._model._meta.concrete_model._meta.pk.column in self._naming.key
        return bool(self.row_resource() or is_own_resource) and not read_of(view_of(self.callback, "get"))

    def callback_with(self, views: dict[str, View]) -> Any:
        if not views:
            return self.callback

        base, actions = self.view_set, dict(self.callback.actions)
        members = {name: getattr(base, name) for name in ("__doc__", "__module__", "__qualname__")}
        if "get" in views and self._naming and not self.row_resource():
            members |= naming_members(base, self._model, self._naming)
        for name in {actions[method] for method in views}:
            own = {method: view for method, view in views.items() if actions[method] == name}
            members[name] = _dispatching(getattr(base, name), own)
        callback = type(base)(base.__name__, (base,), members).as_view(actions, **self.callback.initkwargs)

        # The new callback would lack that decorator, which may be the one that authenticates.
        if _layers(callback) != _layers(self.callback):
            raise ConfigurationError(
                f"a decorator wraps the view of {base.__name__} at {self.pattern.pattern}; "
                "apply it after `guard_router`, or list the view set in `exclude`"
            )

        # Other packages identify a view by `cls`, as the view extensions of drf-spectacular do.
        attributes = {_ORIGINAL: self.callback, SUBCLASS: callback.cls, "cls": base}
        if self._naming:
            routes = [endpoint.route for view in views.values() if (endpoint := endpoint_of(view))]
            is_editable = any(route.positions and not route.creates for route in routes)
            attributes[ROWS] = Rows(self._naming.collection, is_editable)
        vars(callback).update(vars(self.callback) | vars(callback) | attributes)
        return callback


class ViewSets:
    """The checked arguments of `guard_router`."""

    def __init__(
        self,
        routers: Iterable[Any],
        exclude: Collection[Selector],
        options: Mapping[Selector, Mapping[str, Any]],
        direct: bool | Collection[type],
        summary: bool,
        using: str,
    ) -> None:
        self._exclude, self._options, self._summary, self._using = exclude, options, summary, using
        self._logged: set[tuple[type, str]] = set()
        self._urls = [url for each in routers for url in _urls(getattr(each, "urls", each), set(), using)]
        if not self._urls:
            raise ConfigurationError(
                "`guard_router` found no view set; call it after `router.register`, "
                "and decorate the methods of any other view with `guarded`"
            )

        view_sets = {url.view_set for url in self._urls}
        actions = {(url.view_set, action) for url in self._urls for _, action in url.undeclared_writes()}
        _require_known("exclude", exclude, view_sets | actions)
        actions = {each for each in actions if each not in exclude and each[0] not in exclude}
        _require_known("options", options, actions | {view_set for view_set, _ in actions})
        if unknown := {name for each in options.values() for name in each} - _OPTIONS:
            raise ConfigurationError(f"unknown options {sorted(unknown)}; use some of {sorted(_OPTIONS)}")

        readable = {url.view_set for url in self._urls if url.can_be_direct()} - {*exclude}
        self._direct: Collection[type] = readable if direct is True else direct or ()
        _require_known("direct", self._direct, readable)

    def guard(self, guarded: Callable[..., Callable[[View], View]]) -> None:
        for url in self._urls:
            views = dict(self._writes(url, guarded))
            if url.view_set in self._direct and url.can_be_direct():
                views["get"] = _dispatching(url.handler("get"), {})
                query = functools.partial(read_value, self._using)
                read = EtagRead(url.row_resource(), query, self._using, is_direct=True, is_declared=False)
                read.attach(views["get"])
            url.pattern.callback = url.callback_with(views)
            vars(url.pattern.callback)[CLOSED] = url.closed

    def _writes(
        self, url: _Url, guarded: Callable[..., Callable[[View], View]]
    ) -> Iterator[tuple[str, View]]:
        view_set = url.view_set
        for method, action in url.undeclared_writes():
            if view_set in self._exclude or (view_set, action) in self._exclude:
                continue

            own = {**self._options.get(view_set, {}), **self._options.get((view_set, action), {})}
            if not (declaration := url.declaration(action, own, self._summary)):
                closed = url.close(method)
                problem = (
                    f"`{action}` of {view_set.__name__} is closed to agents, because {closed.cause}; "
                    "give it a `resource` in `options`"
                )
                if own:
                    raise ConfigurationError(problem)
                if (view_set, action) not in self._logged:
                    self._logged.add((view_set, action))
                    log.info("%s", problem)
                continue

            yield method, url.guarded_view(method, declaration, guarded)


def _urls(patterns: Iterable[Any], outer_params: set[str], using: str) -> Iterator[_Url]:
    for entry in patterns:
        if not isinstance(entry, URLPattern | URLResolver):
            raise ConfigurationError(f"{entry!r} is not a URL pattern; pass each router as its own argument")

        params = outer_params | {*entry.pattern.regex.groupindex}
        if isinstance(entry, URLResolver):
            yield from _urls(entry.url_patterns, params, using)
        elif is_rest_framework(entry.callback) and hasattr(entry.callback, "actions"):
            yield _Url(entry, params, using)


def _key_fields(model: Any, naming: Naming) -> list[Any]:
    """Return the fields whose value is the resource's key. A child's link has that of its parent's key."""
    meta = model._meta.concrete_model._meta
    fields = [each for each in meta.local_fields if (each.column,) == naming.key]
    while fields and getattr(fields[-1].remote_field, "parent_link", False):
        fields.append(fields[-1].target_field)
    return fields


def _dispatching(handler: View, views: dict[str, View]) -> View:
    """Choose the view by the method. If `partial_update` calls `update`, the write is already guarded."""

    @functools.wraps(handler)
    def dispatch(view_set: Any, /, *args: Any, **params: Any) -> Any:
        return views.get(view_set.request.method.lower(), handler)(view_set, *args, **params)

    vars(dispatch)[BY_METHOD] = views
    return markcoroutinefunction(dispatch) if iscoroutinefunction(handler) else dispatch


def _layers(view: object) -> list[object]:
    return [getattr(view, "__code__", None), *_layers(getattr(view, "__wrapped__", None))] if view else []


def _require_known(option: str, selectors: Iterable[Selector], known: set[Any]) -> None:
    def describe(selector: Any) -> str:
        if isinstance(selector, tuple):
            return f"({', '.join(map(describe, selector))})"
        return getattr(selector, "__name__", repr(selector))

    for selector in selectors:
        if selector not in known:
            owner = selector[0] if isinstance(selector, tuple) else selector
            pairs = [each for each in known if isinstance(each, tuple) and each[0] is owner]
            choices: list[Any] = pairs or [each for each in known if isinstance(each, type)]
            raise ConfigurationError(
                f"`{option}` does not apply to {describe(selector)}; "
                f"remove that entry, or use one of [{', '.join(sorted(map(describe, choices)))}]"
            )
