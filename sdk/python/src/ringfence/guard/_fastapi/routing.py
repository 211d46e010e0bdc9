"""Lists FastAPI's routes, each with the declarations that `guard_router` has made for its path.

`guard_router` leaves a route and its function as they are, so that a person's request runs as before. It only
adds a `Marker`, through which the rest of the guard finds a `View` in place of the function.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any

import fastapi
from fastapi.routing import APIRoute
from starlette.routing import Match
from starlette.types import Scope

from .._asgi.lookups import Flatten

if TYPE_CHECKING:
    from .._sqlalchemy.models import ProtectedModels
    from .operation import Operation

# Older versions of FastAPI copy the routes of an included router into `app.routes`.
_contexts: Flatten = getattr(fastapi.routing, "iter_route_contexts", list)


class View:
    """The declarations of one path. Each method has an attribute, as on Starlette's classes."""

    def __init__(self, handler: Callable[..., Any], models: "ProtectedModels") -> None:
        vars(self).update(getattr(handler, "__dict__", {}))  # The function may have `etag` or `guarded`.
        self.handler, self.models = handler, models
        self.operations: dict[str, Operation] = {}

    def add(self, method: str, operation: "Operation") -> None:
        self.operations[method] = operation
        vars(self)[method.lower()] = holder = lambda: None
        operation.declared.attach(holder)


class Marker:
    """A dependency that does nothing. Every version of FastAPI keeps those when it includes a router.

    `views` has the paths that `guard_router` has seen. If it got only routers, they lack the outer prefixes,
    and `repeat` makes the view of a whole path, given one of those, for a router that is included twice.
    """

    def __init__(self, views: dict[str, View], repeat: Callable[[str, str], View] | None) -> None:
        self.views, self.repeat = views, repeat

    async def __call__(self) -> None:
        pass

    def view(self, path: str, routes: Iterable[Any]) -> View | None:
        """Return the view of a path among an application's `routes`."""
        if not self.repeat:
            return self.views.get(path)
        if (own := self._own_part(path)) is None:
            return None

        paths = {each.path for each in _contexts(routes) if marker_of(each) is self}
        is_repeated = any(self._own_part(other) == own for other in paths - {path})
        return self.repeat(own, path) if is_repeated else self.views[own]

    def _own_part(self, path: str) -> str | None:
        return max(filter(path.endswith, self.views), key=len, default=None)


def marker_of(route: Any) -> Marker | None:
    for each in getattr(route, "dependencies", None) or ():
        if isinstance(marker := getattr(each, "dependency", None), Marker):
            return marker
    return None


def add_marker(routes: Sequence[Any], marker: Marker) -> None:
    """Add it to the inclusions of one route, and to its original, from which FastAPI may rebuild them."""
    original = original_of(routes[0])
    if (earlier := marker_of(original)) and not earlier.repeat and not marker.repeat:
        marker.views = earlier.views | marker.views  # Another application may include the same router.

    for route in (original, *routes):
        others = [it for it in route.dependencies if not isinstance(getattr(it, "dependency", None), Marker)]
        route.dependencies[:] = [*others, fastapi.Depends(marker)]


class _RouteWithView:
    def __init__(self, route: Any, marker: Marker, routes: Iterable[Any]) -> None:
        self._route, self._marker, self._routes = route, marker, routes

    def __getattr__(self, name: str) -> Any:
        return getattr(self._route, name)

    @property
    def endpoint(self) -> object:
        return self._marker.view(self._route.path, self._routes) or self._route.endpoint

    def matches(self, scope: Scope) -> tuple[Match, Scope]:
        match, child_scope = self._route.matches(scope)
        return match, {**child_scope, "endpoint": self.endpoint} if match == Match.FULL else child_scope


def flatten(routes: Iterable[Any]) -> Iterator[Any]:
    for route in _contexts(routes):
        yield _RouteWithView(route, marker, routes) if (marker := marker_of(route)) else route


def original_of(route: Any) -> Any:
    """Return the route as its own router has it, without what `include_router` adds."""
    return getattr(route, "original_route", route)


def route_of(scope: Scope) -> Any:
    """Return a request's route with what `include_router` adds, such as dependencies and a prefix."""
    route = scope.get("route")
    included = scope.get("fastapi", {}).get("effective_route_context")
    return included if included and included.original_route is route else route


def operations_of(router: fastapi.APIRouter) -> list[Any]:
    return [each for each in _contexts(router.routes) if isinstance(original_of(each), APIRoute)]
