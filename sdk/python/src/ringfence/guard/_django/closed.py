"""The write actions that `guard_router` cannot guard, because it does not know their resource."""

from typing import NamedTuple

from django.urls import URLResolver

from ..._common.log import guard_log as log
from .._guard import Guard
from .views import callbacks

# The attribute of a URL callback with the `Closed` of each such method.
CLOSED = "x_ringfence_closed"


class Closed(NamedTuple):
    view_set: str
    cause: str
    is_part: bool

    @property
    def reason(self) -> str:
        return (
            f"{self.view_set} is closed to agents, because {self.cause}; "
            "the service's owner must give it a `resource` in `options` of `guard_router`"
        )


def closed_by(callback: object, method: str) -> Closed | None:
    closed: dict[str, Closed] = getattr(callback, CLOSED, {})
    return closed.get(method.lower())


def warn_of_closed_parts(resolver: URLResolver, guards: list[Guard]) -> None:
    """An entry in `parts` closes a view set that was guarded before, which its author does not expect."""
    reasons = {
        closed.reason
        for template, callback in callbacks(resolver, "/")
        for method, closed in getattr(callback, CLOSED, {}).items()
        if closed.is_part and not any(each._unguarded.has(method.upper(), template) for each in guards)
    }
    for reason in sorted(reasons):
        log.warning("%s, or list it in `exclude` to keep it closed", reason)
