"""Lists FastAPI's routes, and replaces their endpoints."""

import inspect
from collections.abc import Callable
from typing import Any

import fastapi
from fastapi.routing import APIRoute

from .._asgi.lookups import Flatten

# Older versions of FastAPI copy the routes of an included router into `app.routes`.
flatten: Flatten = getattr(fastapi.routing, "iter_route_contexts", list)
_OPTIONS = [
    name for name, each in inspect.signature(APIRoute).parameters.items() if each.kind is each.KEYWORD_ONLY
]


def original_of(route: Any) -> Any:
    """Return the route as its own router has it, without what `include_router` adds."""
    return getattr(route, "original_route", route)


def replace_endpoint(route: APIRoute, endpoint: Callable[..., Any]) -> None:
    """Construct a route again in place, because FastAPI does not expose the included router that has it."""
    values: dict[str, Any] = {name: getattr(route, name, None) for name in _OPTIONS}
    # A subclass may not know the newer options.
    options = {name: value for name, value in values.items() if value is not None or name == "response_model"}
    type(route).__init__(route, route.path, endpoint=endpoint, **options)


def include_again(router: fastapi.APIRouter) -> None:
    """Drop FastAPI's copies of the included routes, which still have the earlier endpoints."""
    for index, entry in enumerate(router.routes):
        if any(each.endpoint is not original_of(each).endpoint for each in _operations(entry)):
            # Neither of these routers adds a prefix or a dependency.
            holder = fastapi.APIRouter(dependency_overrides_provider=router.dependency_overrides_provider)
            holder.include_router(fastapi.APIRouter(routes=[entry]))
            [router.routes[index]] = holder.routes


def operations_of(router: fastapi.APIRouter) -> list[Any]:
    return _operations(*router.routes)


def _operations(*routes: Any) -> list[Any]:
    return [each for each in flatten(routes) if isinstance(original_of(each), APIRoute)]
