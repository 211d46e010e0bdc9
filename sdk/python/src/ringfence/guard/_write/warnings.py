"""Reports, once each, the likely mistakes in a route's declaration that only its writes reveal."""

from ..._common.log import guard_log as log
from .._route.route import Route

_LOST_VERSION = (
    "%s (%s) got a version that may have been issued before a restore or failover, so an outdated write "
    "could pass; count with `write.next_version`, or with `ringfence.next_version` in SQL "
    "(see docs/guides/guard-production.md)"
)


class RouteWarnings:
    def __init__(self) -> None:
        self._reported: set[tuple[str, str, str]] = set()

    def check_version(self, route: Route, version: int, floor: int) -> None:
        if floor and version <= floor:
            self._warn(_LOST_VERSION, route)

    def _warn(self, message: str, route: Route) -> None:
        if (warning := (message, route.resource, route.action)) not in self._reported:
            self._reported.add(warning)
            log.warning(*warning)
