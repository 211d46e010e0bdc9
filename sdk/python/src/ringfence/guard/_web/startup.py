"""The decorated handlers, through which every adapter checks its set-up and routes a lookup."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from ..._common.log import guard_log as log
from ...errors import ConfigurationError
from .._common.messages import Response, problem_response
from .._common.rejection import Json, Rejection
from .._database.commit_counts import watch_commits
from .._guard import Guard
from .._route.route import DECLARATION, Route
from .._route.sharing import READ_METHODS, account_from, has_guard_header
from .._route.siblings import Served
from .._write.inner_routes import OpenWrite, enclosing_write
from .._write.lookup import LOOKUP_HEADER, Lookup
from .._write.repeated_commits import is_undecided
from .._write.write import Write

_ENDPOINT = "x_ringfence_endpoint"


@dataclass(eq=False)
class Endpoint:
    """A decorated handler. `database` supplies its connection, in the adapter's own way."""

    guard: Guard
    route: Route
    handler: Callable[..., Any]
    database: Any = None
    asks_screening: bool = False
    """Whether the account comes from the request's `Screening`, which lets anonymous callers pass."""

    def attach(self, view: Callable[..., Any]) -> None:
        vars(view).update({DECLARATION: self.guard.describe(self.route), _ENDPOINT: self})
        if self.route.positions:
            self.guard._services.uses_positions = True
        if self.is_shared and is_undecided(self.route):
            watch_commits()

    @property
    def name(self) -> str:
        return getattr(self.handler, "__qualname__", self.route.resource)

    @property
    def fixed_route(self) -> Route | None:
        """The route of every write, unless only a request's body shows whether it is one."""
        return self.route

    def routes(self, method: str) -> list[Route]:
        """Return the kinds of write that the handler takes with a method."""
        return [self.route]

    def describe(self, route: Route) -> Json:
        return self.guard.describe(route)

    def account_of(self, request: object) -> str | None:
        return account_from(self.guard._agent(request)) if self.guard._agent else None

    @property
    def is_shared(self) -> bool:
        """Whether people can call the route too."""
        return self.route.protected and self.guard._agent is not None

    def is_person(self, account: str | None, header_names: Iterable[str]) -> bool:
        """Whether the handler runs without the guard."""
        return self.is_shared and account is None and not has_guard_header(header_names)

    def hides_if_match(self, method: str, headers: Any) -> bool:
        """Whether `If-Match` has the guard's version, which the application would take for a stale ETag."""
        route = self.route
        if not (route.protected and (route.versioned or route.positions)) or method in READ_METHODS:
            return False
        if "ringfence-grant" not in headers or "ringfence-if-version" in headers:
            return False
        is_input = "if-match" in map(str.lower, route.command_headers)
        # A number without quotes is invalid in this header, but would be accepted in the other one.
        return "if-match" in headers and not is_input and not headers["if-match"].strip().isdecimal()

    def enclosing_write(self, headers: Any) -> OpenWrite | None:
        """Return the write of the guarded view that is calling this one, if any."""
        return enclosing_write(self.guard._services, headers)

    def arguments(self, write: Write) -> tuple[Write, ...]:
        """Return what the guard adds to the handler's arguments."""
        return () if self.route.protected else (write,)


Identify = Callable[[Endpoint], str | None]
"""Returns the account that has sent a lookup for an endpoint."""


def served_by(writes: Iterable[tuple[str, str, Endpoint]]) -> Iterator[Served]:
    return ((method, path, route) for method, path, each in writes for route in each.routes(method))


def endpoint_of(view: object) -> Endpoint | None:
    return getattr(view, _ENDPOINT, None)


def answer_lookup(
    headers: Any, find: Callable[[str], Endpoint | None], identify: Identify
) -> Response | None:
    """Respond to a lookup, or return `None` if `find` has no endpoint for its method. Blocks."""
    try:
        lookup = Lookup.parse(headers[LOOKUP_HEADER])
        if not (endpoint := find(lookup.method)):
            return None
        account = _lookup_account(endpoint, identify) if lookup.responses and endpoint.guard._agent else None
        return endpoint.guard._look_up(lookup, headers.get("ringfence-grant"), account)
    except Rejection as rejection:
        return problem_response(rejection)


def _lookup_account(endpoint: Endpoint, identify: Identify) -> str:
    """Return the account, or an empty string if the caller is not known to be an agent."""
    try:
        return identify(endpoint) or ""
    except Exception as error:
        # The function may rely on the route's own authentication, which has not run.
        log.info("a lookup gets no stored responses, because `agent` raised %s", type(error).__name__)
        return ""


@contextmanager
def checking(endpoint: Endpoint) -> Iterator[None]:
    """Fail for an unsupported set-up, but let a service start while its database is unreachable."""
    name = endpoint.name
    try:
        yield
    except ConfigurationError as error:
        raise ConfigurationError(f"cannot guard {name}: {error}") from error
    except Exception as error:
        log.warning("failed to check the database of %s; its first write checks it again: %r", name, error)
