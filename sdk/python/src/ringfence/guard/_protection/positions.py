"""The read positions in the responses to agents. See docs/concepts/protected-tables.md#read-positions.

A position is taken when the request arrives. A later one would cover changes to the rows that middleware has
already loaded, which the response does not show.
"""

import functools
import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Protocol

from ..._common.log import guard_log as log
from ...errors import ConfigurationError
from ...names import is_resource_id
from .._common.messages import POSITION_HEADER, RESOURCE_HEADER, version_headers
from .._common.rejection import Json, Rejection
from .._database.tags import request_tag
from .._route.route import Route
from .._route.sharing import READ_METHODS, has_guard_header
from .._write.lookup import LOOKUP_HEADER, OUTCOME_HEADER
from .read_tables import Family, has_read_all

_BEGIN_READ = "SELECT to_json(result)::text FROM ringfence.begin_read(%s, %s, %s) AS result"
_FINISH_READ = "SELECT to_json(result)::text FROM ringfence.finish_read(%s, %s) AS result"
# The key in an ASGI scope or WSGI environment for the request's `Arrival`.
ARRIVAL = "ringfence.arrival"
ABSENT = (404, 410)
SLUG_REMEDY = (
    "if the URL has a slug instead of the key, declare the read with `None` as its resource, "
    "and name the resource in the response's `Ringfence-Resource` header"
)


Query = Callable[..., Any]
"""Runs a statement with its parameters, and returns its value."""


def begin_read(
    query: Query, resource: str | None = None, is_direct: bool = False, needs_position: bool = True
) -> Json:
    return dict(json.loads(query(_BEGIN_READ, resource, is_direct, needs_position)))


def version_of(query: Query, resource: str) -> int | None:
    version: int | None = begin_read(query, resource, needs_position=False)["version"]
    return version


class HeaderNames(Protocol):
    def __contains__(self, name: str, /) -> bool: ...


class Headers(HeaderNames, Protocol):
    def __getitem__(self, name: str, /) -> str: ...


@dataclass(frozen=True)
class VersionedRead:
    """The header of a direct read, whose version and position come from one statement."""

    resource: str
    header: str
    version: int | None

    def headers(self, sent: HeaderNames) -> dict[str, str]:
        """Return the headers of its response. An application's own ETag stays.

        They name no resource, because an agent's job would then keep the version for `If-Match`, which a
        change of an independent column outdates.
        """
        own = {} if self.version is None else version_headers(self.version)
        return {POSITION_HEADER: self.header} | {name: own[name] for name in own if name not in sent}


@dataclass(frozen=True)
class DirectRead:
    """A request to a route that shows all of one resource."""

    resource: str | None
    """`None` if the response names it."""
    query: Query
    source: object = None
    """The guard, or in Django the database's alias."""
    template: str | None = None

    def begin(self) -> "Arrival":
        """Take the position, the version and the resource's tables, before any row is loaded. Blocks."""
        if self.resource:
            try:
                found = begin_read(self.query, self.resource, is_direct=True)
                versioned = VersionedRead(self.resource, found["direct_header"], found["version"])
                return Arrival(found["read_position"], versioned=versioned, families=found["families"])
            except Exception as error:
                # Without the version, the position alone decides.
                log.warning("failed to take the version of %s for its direct read: %r", self.resource, error)
        try:
            found = begin_read(self.query, is_direct=True)
        except ConfigurationError:
            raise
        except Exception as error:
            raise unavailable(error) from error
        started = None if self.resource else found["started"]
        return Arrival(found["read_position"], families=found["families"], started=started)

    def finish(self, resource: str, started: str) -> VersionedRead | None:
        """Take the version that the response's resource had when the request arrived. Blocks."""
        try:
            found = json.loads(self.query(_FINISH_READ, resource, started))
        except Exception as error:
            log.warning("failed to take the version of %s for its direct read: %r", resource, error)
            return None
        return VersionedRead(resource, found["direct_header"], found["version"])

    def shown(self, status: int, sent: Headers) -> str | None:
        """Return the resource that a response has shown, or shown to be absent. Blocks for `ABSENT`."""
        if self.resource is None:
            return _named_by(sent) if status == 200 else None
        is_shown = status == 200 or (status in ABSENT and self._is_absent(self.resource))
        return self.resource if is_shown else None

    def _is_absent(self, resource: str) -> bool:
        # A wrong parent in the URL, a permission filter or a soft delete gives 404 for a row that exists.
        try:
            return version_of(self.query, resource) is None
        except Exception as error:
            log.warning(
                "failed to find out whether %s exists, so its read is not direct: %r", resource, error
            )
            return False


@functools.cache
def _warn_of_missing_row(template: str) -> None:
    log.warning("a direct read of %s succeeded, but no row has that resource; %s", template, SLUG_REMEDY)


def _named_by(sent: Headers) -> str | None:
    if RESOURCE_HEADER in sent and is_resource_id(sent[RESOURCE_HEADER]):
        return sent[RESOURCE_HEADER]
    log.warning(
        "a read is not direct, because neither its URL nor its response names a resource; "
        "set the response's `Ringfence-Resource` to an ID such as `product/7`"
    )
    return None


@dataclass(frozen=True)
class Arrival:
    """An agent's request to a service that uses positions. Only a read has a position or a rejection."""

    position: str | None = None
    rejection: Rejection | None = None
    versioned: VersionedRead | None = None
    families: Sequence[Family] = ()
    started: str | None = None
    """The argument of `finish_read`, if only the response will name the resource of a direct read."""

    def may_block(self, status: int) -> bool:
        """Whether `headers` may query the database."""
        return status in ABSENT or (status == 200 and self.started is not None)

    def headers(self, method: str, status: int, sent: Headers, direct: DirectRead | None) -> dict[str, str]:
        """Return the headers to add to `sent`."""
        # A view can pass its request on to a guarded one, whose response must not advance the caller.
        if self.position is None or OUTCOME_HEADER in sent:
            return {}

        if method == "GET" and direct and (shown := direct.shown(status, sent)):
            tag = request_tag()
            if status == 200 and not has_read_all(self.families, shown, [*tag.statements] if tag else ()):
                return {POSITION_HEADER: self.position}
            versioned = (
                direct.finish(shown, self.started) if status == 200 and self.started else self.versioned
            )
            # Middleware can have routed the request elsewhere.
            if status == 200 and versioned and versioned.resource == shown:
                if versioned.version is None and direct.template:
                    _warn_of_missing_row(direct.template)
                return versioned.headers(sent)
            return {POSITION_HEADER: f"{shown}={self.position}"}
        if status < 400 or (method == "GET" and status in ABSENT):
            return {POSITION_HEADER: self.position}
        return {}


def needs_position(method: str, headers: HeaderNames, route: Route | None) -> bool:
    """Whether a request is neither a lookup nor a write to the guarded `route`."""
    is_lookup = method == "GET" and LOOKUP_HEADER in headers
    is_guarded_write = route is not None and not (route.protected and method in READ_METHODS)
    return not (is_lookup or is_guarded_write)


def arrive(
    readers: Mapping[Any, Callable[[], str]],
    method: str,
    headers: HeaderNames,
    route: Route | None,
    direct: DirectRead | None = None,
) -> Arrival:
    """Take a position from the reader of each guard or database, if the request needs one. Blocks."""
    if not needs_position(method, headers, route):
        return Arrival()

    direct = direct if method == "GET" else None
    try:
        positions = [read() for source, read in readers.items() if not (direct and source == direct.source)]
        arrival = direct.begin() if direct else Arrival()
    except Rejection as rejection:
        return Arrival(rejection=rejection)

    if direct and arrival.position and direct.source in readers:
        positions.append(arrival.position)

    # A client keeps one position for a service, which would conflict with every row of the other database.
    if len({position.partition(".")[0] for position in positions}) > 1:
        raise ConfigurationError(
            "the routes that use read positions are in several databases; in all but one, "
            "pass `positions=False` to each protected route, and remove `direct`"
        )
    return replace(arrival, position=min(positions))


def unavailable(error: Exception) -> Rejection:
    """Refuse a read that has no position, because a later write would not be checked against it."""
    log.warning("failed to take a read position; start the guard, and connect it to the primary: %r", error)
    return Rejection("busy", "the service cannot take a read position from its database; retry later")


def require_arrival(route: Route, headers: Iterable[str], environment: Mapping[str, object]) -> None:
    """Fail a write whose caller's reads have had no positions."""
    if route.positions and has_guard_header(headers) and ARRIVAL not in environment:
        raise ConfigurationError(
            "the route checks positions, but the guard does not see the application's reads; "
            "call `install(app)`, or in Django, put `LookupMiddleware` last in MIDDLEWARE and route the view "
            "through ROOT_URLCONF; a decorator around the view hides it unless it uses `functools.wraps`"
        )
