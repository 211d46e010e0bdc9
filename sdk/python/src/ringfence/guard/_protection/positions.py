"""The read positions in the responses to agents. See docs/concepts/protected-tables.md#read-positions.

A position is taken when the request arrives. A later one would cover changes to the rows that middleware has
already loaded, which the response does not show.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Protocol

from ..._common.log import guard_log as log
from ...errors import ConfigurationError
from .._common.messages import POSITION_HEADER
from .._common.rejection import Rejection
from .._route.route import Route
from .._route.sharing import READ_METHODS, has_guard_header
from .._write.lookup import LOOKUP_HEADER, OUTCOME_HEADER

READ_POSITION = "SELECT ringfence.read_position()"
# The key in an ASGI scope or WSGI environment for the request's `Arrival`.
ARRIVAL = "ringfence.arrival"
ABSENT = (404, 410)


class HeaderNames(Protocol):
    def __contains__(self, name: str, /) -> bool: ...


@dataclass(frozen=True)
class DirectRead:
    """A request to a route that shows all of one resource."""

    resource: str
    read_version: Callable[[str], int | None]

    def is_shown(self, status: int) -> bool:
        """Return whether a response has shown the resource or its absence. Blocks for an `ABSENT` status."""
        if status not in ABSENT:
            return status == 200

        # A wrong parent in the URL, a permission filter or a soft delete gives 404 for a row that exists.
        try:
            return self.read_version(self.resource) is None
        except Exception as error:
            log.warning(
                "failed to find out whether %s exists, so its read is not direct: %r", self.resource, error
            )
            return False


@dataclass(frozen=True)
class Arrival:
    """An agent's request to a service that uses positions. Only a read has a position or a rejection."""

    position: str | None = None
    rejection: Rejection | None = None

    def headers(
        self, method: str, status: int, sent: HeaderNames, direct: DirectRead | None
    ) -> dict[str, str]:
        """Return the headers to add to `sent`. Blocks for an `ABSENT` status."""
        # A view can pass its request on to a guarded one, whose response must not advance the caller.
        if self.position is None or OUTCOME_HEADER in sent:
            return {}

        if method == "GET" and direct and direct.is_shown(status):
            return {POSITION_HEADER: f"{direct.resource}={self.position}"}
        if status < 400 or (method == "GET" and status in ABSENT):
            return {POSITION_HEADER: self.position}
        return {}


def arrive(
    readers: Iterable[Callable[[], str]], method: str, headers: HeaderNames, route: Route | None
) -> Arrival:
    """Take a position, unless the request is a lookup, or a write to the guarded `route`. Blocks."""
    is_lookup = method == "GET" and LOOKUP_HEADER in headers
    is_guarded_write = route is not None and not (route.protected and method in READ_METHODS)
    if is_lookup or is_guarded_write:
        return Arrival()

    try:
        positions = [read() for read in readers]
    except Rejection as rejection:
        return Arrival(rejection=rejection)

    # A client keeps one position for a service, which would conflict with every row of the other database.
    if len({position.partition(".")[0] for position in positions}) > 1:
        raise ConfigurationError(
            "the routes with `positions` or `direct` use several databases; "
            "keep those options for one database, and use versions for the others"
        )
    return Arrival(min(positions))


def unavailable(error: Exception) -> Rejection:
    """Refuse a read that has no position, because a later write would not be checked against it."""
    log.warning("failed to take a read position; start the guard, and connect it to the primary: %r", error)
    return Rejection("busy", "the service cannot take a read position from its database; retry later")


def require_arrival(route: Route, headers: Iterable[str], environment: Mapping[str, object]) -> None:
    """Fail a write whose caller's reads have had no positions."""
    if route.positions and has_guard_header(headers) and ARRIVAL not in environment:
        raise ConfigurationError(
            "the route has `positions`, but the guard does not see the application's reads; "
            "call `install(app)`, or in Django, put `LookupMiddleware` last in MIDDLEWARE and route the view "
            "through ROOT_URLCONF; a decorator around the view hides it unless it uses `functools.wraps`"
        )
