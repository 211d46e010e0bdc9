"""Refuses an agent's write to an undeclared route, and tags the statements of its other requests."""

import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

from ..._common.log import guard_log as log
from ...errors import ConfigurationError
from .._common.messages import Request, Response, problem_response
from .._common.rejection import Rejection
from .._database.driver_tags import patch_drivers
from .._database.tags import RequestTag, request_tag
from .._guard import Guard
from .._route.sharing import READ_METHODS, has_guard_header, wants_position
from .startup import Endpoint

# The key in an ASGI scope or WSGI environment for the request's `Screening`.
SCREENING = "ringfence.screening"
# Another spelling could reach the same route, but miss its entry in `unguarded`.
_METHOD = re.compile(r"[A-Z][A-Z-]*")


def one_per_guard(endpoints: Iterable[Endpoint]) -> list[Endpoint]:
    return list({each.guard: each for each in endpoints}.values())


def tag_on_arrival(
    endpoints: Callable[[], Sequence[Endpoint]], method: str, path: str, header_names: Collection[str]
) -> RequestTag:
    """Return the tag of a new request. Until `agent` can be called, only the headers show an agent."""
    tag = RequestTag()
    if _has_agents_header(method, header_names) and endpoints() and not _is_listed(endpoints(), method, path):
        _turn_on(tag)
    return tag


def _turn_on(tag: RequestTag | None) -> None:
    if tag:
        patch_drivers()
        tag.is_agents = True


def _has_agents_header(method: str, names: Collection[str]) -> bool:
    return wants_position(names) if method in READ_METHODS else has_guard_header(names)


def _is_listed(endpoints: Iterable[Endpoint], method: str, path: str) -> bool:
    return any(each.guard._unguarded.has(method, path) for each in endpoints)


def refuser_among(endpoints: Iterable[Endpoint], method: str, path: str) -> Endpoint | None:
    """Return an endpoint of the guard that answers lookups on an undeclared route, because it refuses writes.

    Otherwise a job that has lost the 403 could never learn that its write had no effect. The lookup is an
    ordinary one, because a newer replica may already guard the route. That replica's record is then found,
    and it rejects a send of the write that arrives after the lookup.
    """
    if method in READ_METHODS or not _METHOD.fullmatch(method):
        return None

    match one_per_guard(endpoints):
        case [only] if not only.guard._unguarded.has(method, path):
            return only
        case [_, _, *_]:
            log.debug("no lookups on %r, because any of several guards may get it in the next release", path)
    return None


def is_authentication_failure(status: int) -> bool:
    """Whether an error of `agent` that gets this status shows that the caller has no account.

    After an outage or a rate limit, the caller may still be an agent.
    """
    return status < 500 and status not in (408, 429)


class Screening:
    """The decision about one request. A read is never refused, but an agent's is tagged.

    `screeners` has one endpoint of each guard, through which the adapter calls `agent`. `declared` is the
    route's endpoint if it is guarded. Otherwise, `reason` can explain why it is not.
    """

    def __init__(
        self,
        screeners: Sequence[Endpoint],
        declared: Endpoint | None,
        method: str,
        path: str,
        headers: Mapping[str, str],
        reason: str | None = None,
    ) -> None:
        self.guards = [each.guard for each in screeners]
        self.to_ask: list[Endpoint] = []
        """The endpoints whose `agent` the adapter must call before the handler, for `note`."""
        self.account: str | None = None
        self.rejection: Rejection | None = None
        self.declared = declared
        self.view: object = None
        """The function or class of the request's route, if the adapter needs it later."""
        self.is_read = method in READ_METHODS
        self._tag = request_tag()
        self._route = f"{method} {path}"
        self._reason = reason or "the service's owner must guard the route or list it in `unguarded`"

        if self.is_read:
            if _is_listed(screeners, method, path):
                log.debug("%r is listed in `unguarded`", self._route)
            elif wants_position(headers):
                _turn_on(self._tag)
            else:
                self.to_ask = [each for each in screeners if each.guard._agent]
        elif declared:
            # The route refuses by itself. Only `require_screened` needs the account of a grant's sender.
            is_needed = declared.asks_screening or "ringfence-grant" in headers
            if declared.guard in self.guards and declared.guard._agent and is_needed:
                self.to_ask = [declared]
        elif _is_listed(screeners, method, path):
            log.debug("%r is listed in `unguarded`", self._route)
            self.rejection = refuse_preview(headers)
        elif has_guard_header(headers):
            self._refuse()
        else:
            self.to_ask = [each for each in screeners if each.guard._agent]

    def note(self, account: str | None) -> None:
        if account is not None:
            self.account = account
            _turn_on(self._tag)
            if not (self.declared or self.is_read):
                self._refuse()

    def note_error(self, error: Exception, status: int) -> None:
        """Raise an error of `agent` again, unless its response shows that the caller has no account."""
        if not is_authentication_failure(status):
            log.error("`agent` failed on %r; it must work for every write", self._route)
            raise error
        log.debug("%r passes, because its caller has not authenticated (%d)", self._route, status)

    def ignores(self, error: Exception) -> bool:
        """Whether an error of `agent` leaves the request alone. A public page needs no credentials."""
        if self.is_read:
            log.debug("%r counts as a person's, because `agent` raised %s", self._route, type(error).__name__)
        return self.is_read

    def ask(self, request: object, status_of: Callable[[Exception], int]) -> bool:
        """Call the synchronous `agent` functions, and return whether the handler may run."""
        for endpoint in self.to_ask:
            try:
                self.note(endpoint.account_of(request))
            except Exception as error:
                if not self.ignores(error):
                    self.note_error(error, status_of(error))
        return self.rejection is None

    def _refuse(self) -> None:
        log.debug("refusing an agent's write to the undeclared route %r", self._route)
        self.rejection = Rejection(
            "forbidden",
            f"{self._route} is not guarded, so agents cannot write to it; {self._reason}",
            field="route",
        )


def refuse_preview(headers: Mapping[str, str]) -> Rejection | None:
    """An unguarded handler would execute a preview."""
    if headers.get("ringfence-preview", "false") == "false":
        return None
    detail = "this route does not support `Ringfence-Preview`; the request was not executed"
    return Rejection("invalid_precondition", detail)


def explain_failed_read(tag: RequestTag | None, method: str, path: str) -> Response | None:
    """Return the response to send instead of a 500, which an agent would keep retrying.

    The application still gets the database's error, and logs it. A write keeps its 500, because an agent
    takes the rejection of a write as proof that nothing has happened.
    """
    if not (tag and tag.has_rejected_change and method in READ_METHODS):
        return None

    detail = (
        f"{method} {path} changes a protected row, so agents cannot use it; the service's owner must move "
        "the change to a guarded route, list its column in `ignore`, or list the route in `unguarded`"
    )
    return problem_response(Rejection("forbidden", detail, field="route"))


def require_screened(guard: Guard, request: Request, screening: Screening | None) -> None:
    """Tag a guarded write's request, and fail it if its caller would have passed an undeclared route."""
    _turn_on(request_tag())
    if request.method in READ_METHODS:
        return
    if not screening or guard not in screening.guards:
        raise ConfigurationError(
            "the guard does not see the application's other routes, so agents could write through them; "
            "call `install(app)`, or in Django, put `LookupMiddleware` last in MIDDLEWARE, "
            "and add `functools.wraps` to each decorator around the view, which otherwise hides it"
        )
    if request.account is not None and screening.to_ask and screening.account is None:
        raise ConfigurationError(
            "`agent` names the account only inside the view, so it would miss agents on undeclared routes; "
            "make it read the request's credentials itself, or authenticate in middleware"
        )
