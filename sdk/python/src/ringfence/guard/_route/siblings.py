"""Finds the routes that an approval could not tell apart by its resource and action."""

import re
from collections.abc import Callable, Iterable
from typing import Any

from .operations import OperationRoute
from .route import Route

_PLACEHOLDER = re.compile(r"{.*?}")
_PREFIX = re.compile("|api|v[0-9]+")
_CACHE = "_ringfence_siblings"

Served = tuple[str, str, Route]
"""The method, the path template and the declaration of a guarded route."""


def is_shared(owner: Any, size: int, served: Callable[[], Iterable[Served]], route: Route) -> bool | None:
    """Return whether another of an application's routes can write a route's resource with its action.

    `owner` keeps the results until its number of routes, `size`, changes. `None` means that it lacks `route`.
    """
    cache = vars(owner).setdefault(_CACHE, {})
    if (key := (size, route.resource, route.action)) not in cache:
        names = {(method, _fixed_part(path)) for method, path, other in served() if _is_alike(other, route)}
        cache[key] = len(names) > 1 if names else None
    result: bool | None = cache[key]
    return result


def _is_alike(other: Route, route: Route) -> bool:
    """A request to an endpoint can name any resource, and without a table of operations, any action."""
    if isinstance(other, OperationRoute):
        return other.name is None or other.action == route.action
    can_overlap = isinstance(route, OperationRoute) or _overlap(other.resource, route.resource)
    return other.action == route.action and can_overlap


def _fixed_part(path: str) -> tuple[str, ...]:
    """As for a retry, the versions of an API are one route. So are `/notes` and `/notes.{format}`."""
    segments = (each.strip(".") for each in _PLACEHOLDER.sub("", path).lower().split("/"))
    return tuple(each for each in segments if not _PREFIX.fullmatch(each))


def _overlap(one: str, another: str) -> bool:
    ones, others = one.split("/"), another.split("/")
    return len(ones) == len(others) and all(a == b or "{" in a + b for a, b in zip(ones, others, strict=True))
