"""Reports, once each, the likely mistakes in a route's declaration that only its writes reveal."""

from ..._common.log import guard_log as log
from .._common.spellings import is_unusual
from .._route.route import Route
from .attempt import Attempt

_SPELLING = (
    "%s (%s) was written with an unusual spelling of a number or UUID; if several spellings reach one row, "
    "declare the parameter with its type, because leases and approval rules cover only one of them"
)
_SHARED_ACTION = (
    "two routes write %s with the action %s and an empty command, so an approval for one also fits the "
    "other; if their effects differ, give them different actions"
)
_LOST_VERSION = (
    "%s (%s) got a version that may have been issued before a restore or failover, so an outdated write "
    "could pass; count with `write.next_version`, or with `ringfence.next_version` in SQL "
    "(see docs/guides/guard-production.md)"
)
_SECOND_LOCK = (
    "the handler of %s (%s) released an advisory lock on a second connection before the guard's commit, so "
    "the next holder can miss its rows; take the lock on the handler's own connection"
)


class RouteWarnings:
    def __init__(self) -> None:
        self._reported: set[tuple[str, str, str]] = set()
        self._last_empty: dict[tuple[str, str], tuple[Route, str, str]] = {}

    def check(self, attempt: Attempt) -> None:
        fixed = attempt.route.resource.split("/")
        if any(is_unusual(each) for each in attempt.resource.split("/") if each not in fixed):
            self._warn(_SPELLING, attempt.route)
        if self._shares_action(attempt):
            self._warn(_SHARED_ACTION, attempt.route)

    def check_version(self, route: Route, version: int, floor: int) -> None:
        if floor and version <= floor:
            self._warn(_LOST_VERSION, route)

    def report_second_lock(self, route: Route) -> None:
        self._warn(_SECOND_LOCK, route)

    def _shares_action(self, attempt: Attempt) -> bool:
        if attempt.full_command not in (None, {}) or not attempt.route_digest:
            return False
        key = (attempt.route.resource, attempt.route.action)
        current = (attempt.route, attempt.resource, attempt.route_digest)
        route, resource, digest = self._last_empty.get(key, current)
        self._last_empty[key] = current
        # One route has a digest per resource if its parameter is only a part of a segment.
        return digest != attempt.route_digest and (route is not attempt.route or resource == attempt.resource)

    def _warn(self, message: str, route: Route) -> None:
        if (warning := (message, route.resource, route.action)) not in self._reported:
            self._reported.add(warning)
            log.warning(*warning)
