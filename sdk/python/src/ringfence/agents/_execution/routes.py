"""The routes that have asked for a version, so that later writes send it at once. This module does no I/O.

Two resources often have the same version, and a route can change. So a write names the resource that it
expects, and the guard responds with its usual 428 unless that is right.
"""

from collections.abc import Iterable

MAX_ROUTES = 256
Route = tuple[str | int, ...]


def _route_of(target: str, resource: str) -> Route:
    """Replace each ID that is in both the URL and the resource with its index in the resource."""
    path, (family, *ids) = target.split("/"), resource.split("/")
    shared = {each: ids.index(each) for each in ids if each in path}
    return family, len(ids), *(shared.get(each, each) for each in (*ids, *path))


class VersionedRoutes:
    """A target is a method and a URL without a query. Threads can share this without a lock."""

    def __init__(self) -> None:
        self._routes: dict[Route, None] = {}

    def add(self, target: str, resource: str) -> None:
        self._routes[_route_of(target, resource)] = None
        for route in list(self._routes.copy())[:-MAX_ROUTES]:
            self._routes.pop(route, None)

    def remove(self, target: str, resource: str) -> None:
        self._routes.pop(_route_of(target, resource), None)

    def expected_resource(self, target: str, resources: Iterable[str]) -> str | None:
        return next((each for each in resources if _route_of(target, each) in self._routes), None)


ROUTES = VersionedRoutes()
