"""Warns at startup of routes that a rule on deletions does not cover."""

from django.urls import URLResolver

from ..._common.log import guard_log as log
from .closed import CLOSED
from .views import endpoints


def warn_of_other_deletions(resolver: URLResolver) -> None:
    """A rule names actions and not methods, so one on `delete` misses a route such as `star.delete`."""
    routes: dict[tuple[type, str], str] = {}
    for method, template, endpoint, callback in endpoints(resolver, "/"):
        route, is_of_router = endpoint.route, hasattr(callback, CLOSED)
        if method == "DELETE" and is_of_router and "delete" not in (route.action, *route.further_actions):
            # A format suffix repeats a route.
            routes.setdefault((callback.cls, route.action), f"DELETE {template} (`{route.action}`)")

    if routes:
        log.warning(
            "a rule on the action `delete` does not hold %s; add those actions to the rule, or set `action` "
            "to `delete` in `options` of `guard_router`",
            ", ".join(routes.values()),
        )
