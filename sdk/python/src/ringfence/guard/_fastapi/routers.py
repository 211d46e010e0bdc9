"""Guards all routes of FastAPI's routers. Each route gets a wrapper, and its function stays unchanged."""

import functools
import inspect
import weakref
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import fastapi

from ..._common.log import guard_log as log
from ...errors import ConfigurationError
from .._common.rejection import Json
from .._guard import Guard
from .._protection.etags import TaggedRead, read_of
from .._route.route import WRITE_METHODS, Route, RouteOptions, require_parameters
from .._web.startup import endpoint_of
from .database import DATABASE
from .inputs import signature_of
from .operation import EXCHANGE, Handler, Operation, is_stream
from .paths import Paths, parameters_of, rename, shape_of
from .routing import include_again, operations_of, original_of, replace_endpoint

if TYPE_CHECKING:
    from .._sqlalchemy.models import ProtectedModels

_OPTIONS = {"resource", "action", *RouteOptions.__annotations__}
# The attribute of a wrapper with its `_Wrapping`.
_WRAPPING = "x_ringfence_wrapping"
_wrappers: "weakref.WeakSet[Handler]" = weakref.WeakSet()


@dataclass(frozen=True)
class _Wrapping:
    handler: Handler
    guard: Guard
    models: "ProtectedModels"
    from_paths: Collection[str]
    """The resources that no row has, and that therefore no other route may have."""


class Routers:
    """The checked arguments of `guard_router`."""

    def __init__(
        self,
        guard: Guard,
        routers: Sequence[fastapi.APIRouter],
        models: "ProtectedModels",
        database: Any,
        commits: bool,
        summary: bool,
        exclude: Collection[str],
        options: Mapping[str, Mapping[str, Any]],
        direct: Mapping[str, str | None],
    ) -> None:
        self._guard, self._routers, self._models, self._database = guard, routers, models, database
        self._defaults = {"protected": True, "positions": True, "escape": True, "commits": commits}
        self._defaults["summary"] = summary

        # A router can be included twice, and its routes then have two paths.
        self._routes: dict[int, list[Any]] = defaultdict(list)
        for route in (route for router in routers for route in operations_of(router)):
            self._routes[id(original_of(route))].append(route)
        if not self._routes:
            raise ConfigurationError("`guard_router` found no route; call it after you have added them")

        routes = [route for each in self._routes.values() for route in each]
        reads = {route.path_format for route in routes if "GET" in route.methods}
        writes = {f"{method} {route.path_format}" for route in routes for method in _undeclared_writes(route)}
        if not isinstance(direct, Mapping):
            raise ConfigurationError(
                f"invalid direct={direct!r}; a path does not say which row it shows, so map each to its "
                'resource, as in `{"/products/{id}": "shop/products/{id}"}`'
            )
        _require_known("direct", direct, reads)
        _require_known("exclude", exclude, writes)

        opened = guard._unguarded.entries if guard._unguarded else []
        self._left_out = {*map(shape_of, [*exclude, *opened])}
        _require_known("options", options, {each for each in writes if shape_of(each) not in self._left_out})
        if unknown := {name for each in options.values() for name in each} - _OPTIONS:
            raise ConfigurationError(f"unknown options {sorted(unknown)}; use some of {sorted(_OPTIONS)}")

        self._options = {shape_of(selector): own for selector, own in options.items()}
        self._direct = {shape_of(path): (path, resource) for path, resource in direct.items()}
        self._paths = Paths(models._prefix, [each.naming for each in models._declarations], direct)

    def guard(self) -> None:
        # An error must not leave half of the routes guarded.
        wrappers = [(original_of(routes[0]), self._wrapper(routes)) for routes in self._routes.values()]
        for route, wrapper in wrappers:
            if wrapper is not route.endpoint:
                replace_endpoint(route, wrapper)
        for router in self._routers:
            include_again(router)

    def _wrapper(self, routes: list[Any]) -> Handler:
        # An application factory guards the same routers again.
        handler = _handler_of(original_of(routes[0]))
        declarations = {
            method: self._declaration(method, routes)
            for method in _undeclared_writes(routes[0])
            if not any(shape_of(f"{method} {each.path_format}") in self._left_out for each in routes)
        }
        if declarations and is_stream(handler):
            log.info("%s is closed to agents, because its response is a stream", routes[0].path_format)
            declarations = {}

        operations = {
            method: self._operation(method, routes[0].path_format, handler, declaration)
            for method, declaration in declarations.items()
        }
        read = None if read_of(handler) else self._direct_read(routes)
        if not operations and not read:
            return handler

        wrapper = _dispatching(handler, operations) if operations else _copy_of(handler)
        if read:
            read.attach(wrapper)
        resources = (each["resource"] for each in declarations.values())
        from_paths = [each for each in resources if each.startswith(f"{self._models._prefix}/@")]
        vars(wrapper)[_WRAPPING] = _Wrapping(handler, self._guard, self._models, from_paths)
        if operations:
            _wrappers.add(wrapper)
        return wrapper

    def _declaration(self, method: str, routes: list[Any]) -> Json:
        declaration: Json = self._defaults | self._paths.declaration(method, routes[0].path_format)
        for route in routes:
            declaration |= self._options.get(shape_of(f"{method} {route.path_format}"), {})
        return declaration

    def _operation(self, method: str, path: str, handler: Handler, declaration: Json) -> Operation:
        try:
            route = Route(**declaration)
            require_parameters(route, path, parameters_of(path))
            return Operation(self._guard, route, handler, self._database, asks_screening=True)
        except ConfigurationError as error:
            raise ConfigurationError(
                f'cannot guard "{method} {path}": {error}, in `options`; or list the route in `exclude`'
            ) from error

    def _direct_read(self, routes: list[Any]) -> TaggedRead | None:
        guard = self._guard
        for route in routes:
            if "GET" in route.methods and (entry := self._direct.get(shape_of(route.path_format))):
                path, template = entry
                return TaggedRead(
                    template and rename(template, path, route.path_format),
                    lambda query, name: guard._readers.rows(query, name)[0][0],
                    guard,
                    is_direct=True,
                    is_for_people=False,
                )
        return None


def require_consistent(routes: Iterable[Any]) -> None:
    """Check what only the whole application shows about the routes of `guard_router`."""
    endpoints = [each.endpoint for each in routes if getattr(each, "endpoint", None)]
    wrappings: list[_Wrapping] = [found for each in endpoints if (found := getattr(each, _WRAPPING, None))]

    # Without any guarded route, the application would not even close the others.
    handlers = [vars(each)[_WRAPPING].handler for each in _wrappers]
    if not wrappings and any(each in handlers for each in endpoints):
        raise ConfigurationError(
            "the application has routes from before `guard_router`; pass it the application, "
            "or call it before `include_router`"
        )

    owners: dict[str, Handler] = {}
    for wrapping in wrappings:
        for resource in wrapping.from_paths:
            if (other := owners.setdefault(shape_of(resource), wrapping.handler)) != wrapping.handler:
                raise ConfigurationError(
                    f"{_name_of(other)} and {_name_of(wrapping.handler)} would share the resource "
                    f"{resource}; pass `guard_router` the application instead of its routers, so that it "
                    "sees their prefixes, or give one a `resource` in `options`"
                )


def require_protected(routes: Iterable[Any]) -> None:
    """Fail if a table of those routes lacks its triggers. Blocks."""
    wrappings = (getattr(getattr(each, "endpoint", None), _WRAPPING, None) for each in routes)
    for guard, models in {(each.guard, each.models) for each in wrappings if each}:
        try:
            models._require_protected(guard._database)
        except ConfigurationError:
            raise
        except Exception as error:
            log.warning("failed to check that the tables are protected: %r", error)


def _name_of(handler: Handler) -> str:
    return f"{handler.__module__}.{getattr(handler, '__qualname__', handler)}"


def _handler_of(route: Any) -> Handler:
    wrapping: _Wrapping | None = getattr(route.endpoint, _WRAPPING, None)
    return wrapping.handler if wrapping else route.endpoint


def _undeclared_writes(route: Any) -> list[str]:
    is_declared = endpoint_of(_handler_of(original_of(route)))
    return [] if is_declared else sorted({*route.methods} & {*WRITE_METHODS})


def _dispatching(handler: Handler, operations: Mapping[str, Operation]) -> Handler:
    """Choose the operation by the request's method. The other methods stay undeclared."""

    @functools.wraps(handler)
    async def dispatch(**arguments: Any) -> Any:
        if operation := operations.get(arguments[EXCHANGE].request.method):
            return await operation.serve((), arguments)
        del arguments[DATABASE]
        return await arguments.pop(EXCHANGE).call_unguarded(handler, arguments)

    # The guard finds a method's declaration in the attribute with its name, as on Starlette's classes.
    for method, operation in operations.items():
        vars(dispatch)[method.lower()] = view = functools.partial(dispatch)
        operation.declared.attach(view)
    vars(dispatch)["__signature__"] = next(iter(operations.values())).signature()
    return dispatch


def _copy_of(handler: Handler) -> Handler:
    """Another route, of another resource, may have the same function."""
    if is_stream(handler):
        raise ConfigurationError(f"{_name_of(handler)} streams its response; remove its path from `direct`")

    def view(**arguments: Any) -> Any:
        return handler(**arguments)

    async def async_view(**arguments: Any) -> Any:
        return await handler(**arguments)

    copy: Callable[..., Any] = async_view if inspect.iscoroutinefunction(handler) else view
    functools.update_wrapper(copy, handler)
    vars(copy)["__signature__"] = signature_of(handler)
    return copy


def _require_known(option: str, selectors: Collection[str], known: set[str]) -> None:
    if isinstance(selectors, str):
        raise ConfigurationError(f"`{option}` is a string; pass a list such as [{selectors!r}]")

    shapes = {*map(shape_of, known)}
    for selector in selectors:
        if not isinstance(selector, str) or shape_of(selector) not in shapes:
            raise ConfigurationError(
                f"`{option}` does not apply to {selector!r}; remove that entry, or use one of {sorted(known)}"
            )
