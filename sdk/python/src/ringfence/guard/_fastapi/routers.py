"""Declares all routes of FastAPI's routers. `patches` serves the writes of agents to them."""

import functools
import weakref
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import fastapi

from ..._common.log import guard_log as log
from ...errors import ConfigurationError
from .._common.rejection import Json
from .._guard import Guard
from .._protection.etags import EtagRead, read_of
from .._protection.positions import SLUG_REMEDY
from .._route.route import WRITE_METHODS, Route, RouteOptions, require_parameters
from .._web.startup import Endpoint, endpoint_of
from .database import database_dependant
from .inputs import is_stream
from .operation import Handler, Operation
from .paths import Paths, parameters_of, plain, rename, require_row, select, shape_of, typed_shape_of
from .routing import Marker, View, add_marker, operations_of, original_of

if TYPE_CHECKING:
    from .._sqlalchemy.models import ProtectedModels

_OPTIONS = {"resource", "action", *RouteOptions.__annotations__}
_guarded_views: "weakref.WeakSet[View]" = weakref.WeakSet()


class Routers:
    """The checked arguments of `guard_router`."""

    def __init__(
        self,
        guard: Guard,
        routers: Sequence[fastapi.FastAPI | fastapi.APIRouter],
        models: "ProtectedModels",
        database: Any,
        shared: RouteOptions,
        exclude: Collection[str],
        options: Mapping[str, Mapping[str, Any]],
        direct: Mapping[str, str | None],
    ) -> None:
        self._guard, self._models, self._database = guard, models, database
        self._defaults = {"protected": True, "escape": True, **shared}

        # A router can be included twice, and its routes then have two paths.
        self._routes: dict[int, list[Any]] = defaultdict(list)
        self._lacking_prefixes: set[int] = set()
        for router in routers:
            for route in operations_of(router.router if isinstance(router, fastapi.FastAPI) else router):
                self._routes[id(original_of(route))].append(route)
                if isinstance(router, fastapi.APIRouter):
                    self._lacking_prefixes.add(id(original_of(route)))
        if not self._routes:
            raise ConfigurationError("`guard_router` found no route; call it after you have added them")

        routes = [route for each in self._routes.values() for route in each]
        reads = {route.path for route in routes if "GET" in route.methods}
        writes = {f"{method} {route.path}" for route in routes for method in _undeclared_writes(route)}
        if not isinstance(direct, Mapping):
            raise ConfigurationError(
                f"invalid direct={direct!r}; a path does not say which row it shows, so map each to its "
                'resource, as in `{"/products/{id}": "shop/products/{id}"}`'
            )
        self._direct: dict[str, str | None] = {}
        for path, selector in _selected("direct", direct, reads).items():
            if (resource := direct[selector]) is not None:
                _check_row(selector, resource, models)
            self._direct[path] = resource and rename(resource, selector, path)

        # An entry closes every route of its shape, whatever the convertors are.
        _selected("exclude", exclude, writes)
        closed = {*map(shape_of, [*exclude, *guard._unguarded.entries])}
        self._left_out = {each for each in writes if shape_of(each) in closed}
        selected = _selected("options", options, writes - self._left_out)
        if unknown := {name for each in options.values() for name in each} - _OPTIONS:
            raise ConfigurationError(f"unknown options {sorted(unknown)}; use some of {sorted(_OPTIONS)}")

        self._options = {route: options[selector] for route, selector in selected.items()}
        served = [(method, route.path) for route in routes for method in route.methods]
        self._paths = Paths(models._prefix, self._direct, served)

    def guard(self) -> None:
        # An error must not leave half of the routes guarded.
        markers = [(routes, self._marker(routes)) for routes in self._routes.values()]
        for routes, marker in markers:
            _guarded_views.update(view for view in marker.views.values() if view.operations)
            add_marker(routes, marker)

    def _marker(self, routes: list[Any]) -> Marker:
        views = {route.path: self._view(routes, route.path) for route in routes}

        @functools.cache
        def repeat(own_path: str, path: str) -> View:
            log.warning(
                "%s has resources of its own and no direct read, because its router is included twice; "
                "pass `guard_router` the application instead of its routers, so that it sees their prefixes",
                path,
            )
            return self._view(routes, own_path, path)

        return Marker(views, repeat if id(original_of(routes[0])) in self._lacking_prefixes else None)

    def _view(self, routes: list[Any], path: str, repeated_at: str | None = None) -> View:
        """Declare one path of a route. `routes` has all of its inclusions."""
        view = View(routes[0].endpoint, self._models)
        # What closes a route is its handler, which is the same at each path.
        methods = [
            method
            for method in _undeclared_writes(routes[0])
            if not any(f"{method} {each.path}" in self._left_out for each in routes)
        ]
        if methods and is_stream(view.handler):
            log.info("%s is closed to agents, because its response is a stream", plain(path))
            methods = []

        for method in methods:
            declaration = self._declaration(method, path, [each.path for each in routes])
            if repeated_at:
                declaration["resource"] = self._paths.own_resource(method, repeated_at)
            view.add(method, self._operation(method, plain(repeated_at or path), view.handler, declaration))

        is_direct = "GET" in routes[0].methods and path in self._direct and not repeated_at
        if is_direct and not read_of(view.handler):
            self._direct_read(view.handler, self._direct[path]).attach(view)
        return view

    def _declaration(self, method: str, path: str, all_paths: list[str]) -> Json:
        """Another path of the same handler has another resource, but must not escape its rules or options."""
        declaration: Json = self._defaults | self._paths.declaration(method, path, all_paths)
        for other in all_paths:
            options = self._options.get(f"{method} {other}", {})
            declaration |= {name: value for name, value in options.items() if name != "resource"}
        return declaration | dict(self._options.get(f"{method} {path}", {}))

    def _operation(self, method: str, path: str, handler: Handler, declaration: Json) -> Operation:
        try:
            route = Route(**declaration)
            require_parameters(route, path, parameters_of(path))
            if not route.protected:
                raise ConfigurationError("its handler gets no `Write`; remove `protected`")
            # An effect that changes no row is checked only against its route's resource.
            is_unnamed = route.resource == self._paths.own_resource(method, path)
            if route.effect and is_unnamed and parameters_of(path):
                raise ConfigurationError(
                    "an agent could repeat a person's effect, because no path in `direct` names its row; "
                    "give that row as its `resource`"
                )
        except ConfigurationError as error:
            raise ConfigurationError(
                f'cannot guard "{method} {path}": {error}, in `options`; or list the route in `exclude`'
            ) from error
        declared = Endpoint(self._guard, route, handler, asks_screening=True)
        return Operation(declared, database_dependant(self._database, path))

    def _direct_read(self, handler: Handler, resource: str | None) -> EtagRead:
        if is_stream(handler):
            raise ConfigurationError(
                f"{_name_of(handler)} streams its response; remove its path from `direct`"
            )
        guard = self._guard
        return EtagRead(
            resource,
            guard._read,
            guard,
            is_direct=True,
            is_declared=False,
        )


def _check_row(path: str, resource: str, models: "ProtectedModels") -> None:
    naming = require_row(path, resource, [each.naming for each in models._declarations])
    if slugs := sorted({*naming.key} & models._other_columns(naming.collection)):
        log.warning(
            "`direct` names the rows of %s by `%s`, which is not their key, so its reads resolve "
            "no conflict; %s",
            path,
            slugs[0],
            SLUG_REMEDY,
        )


def require_consistent(routes: Sequence[Any]) -> None:
    """Check what only the whole application shows about the routes of `guard_router`."""
    endpoints = [getattr(each, "endpoint", None) for each in routes]
    views = [
        (route.path, each) for route, each in zip(routes, endpoints, strict=True) if isinstance(each, View)
    ]

    # Without any guarded route, the application would not even close the others.
    handlers = [each.handler for each in _guarded_views]
    if not views and any(each in handlers for each in endpoints):
        raise ConfigurationError(
            "the application has routes from before `guard_router`; pass it the application, "
            "or call it before `include_router`"
        )

    owners: dict[str, tuple[str, Handler]] = {}
    for path, view in views:
        resources = (each.declared.route.resource for each in view.operations.values())
        for resource in (each for each in resources if each.startswith(f"{view.models._prefix}/@")):
            other_path, other = owners.setdefault(shape_of(resource), (path, view.handler))
            # `/{id:int}` and `/{slug}` never get the same value.
            are_apart = shape_of(path) == shape_of(other_path) and typed_shape_of(path) != typed_shape_of(
                other_path
            )
            if other != view.handler and not are_apart:
                raise ConfigurationError(
                    f"{_name_of(other)} and {_name_of(view.handler)} would share the resource "
                    f"{resource}; pass `guard_router` the application instead of its routers, so that it "
                    "sees their prefixes, or give one a `resource` in `options`"
                )


def require_protected(routes: Iterable[Any]) -> None:
    """Fail if a table of those routes lacks its triggers. Blocks."""
    views = [view for each in routes if isinstance(view := getattr(each, "endpoint", None), View)]
    pairs = {(each.declared.guard, view.models) for view in views for each in view.operations.values()}
    pairs |= {
        (read.source, view.models) for view in views if (read := read_of(view)) and not read.is_declared
    }
    for guard, models in pairs:
        try:
            models._require_protected(guard._database)
        except ConfigurationError:
            raise
        except Exception as error:
            log.warning("failed to check that the tables are protected: %r", error)


def _name_of(handler: Handler) -> str:
    return f"{handler.__module__}.{getattr(handler, '__qualname__', handler)}"


def _undeclared_writes(route: Any) -> list[str]:
    return [] if endpoint_of(route.endpoint) else sorted({*route.methods} & {*WRITE_METHODS})


def _selected(option: str, selectors: Collection[str], known: set[str]) -> dict[str, str]:
    """Return the selector of each route that an option names."""
    if isinstance(selectors, str):
        raise ConfigurationError(f"`{option}` is a string; pass a list such as [{selectors!r}]")

    found: dict[str, str] = {}
    for selector in selectors:
        if not isinstance(selector, str) or not (routes := select(selector, known)):
            raise ConfigurationError(
                f"`{option}` does not apply to {selector!r}; remove that entry, or use one of {sorted(known)}"
            )
        found |= dict.fromkeys(routes, selector)
    return found
