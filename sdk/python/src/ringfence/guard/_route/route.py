"""The declaration of a guarded route."""

import functools
import inspect
import re
import string
from collections.abc import Callable, Collection, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import Any, Literal, TypedDict

from ..._common.time import Duration, seconds
from ...errors import ConfigurationError
from .._common.messages import POSITION_HEADER, Request
from .claim import ExternalEffect
from .further import ACTION, check_declaration

DISCOVERY_PATH = "/.well-known/ringfence-guard"
"""The path of the discovery document."""
WRITE_METHODS = ("DELETE", "PATCH", "POST", "PUT")
# The attribute of a decorated handler that holds its `x-ringfence` object.
DECLARATION = "x_ringfence"

Conflicts = Literal["human", "reread", "owner"]


class RouteOptions(TypedDict, total=False):
    """The keyword arguments of `Route`, which the decorators pass on."""

    conflicts: Conflicts
    versioned: bool
    creates: bool
    previews: bool
    escape: bool
    text_keys: bool
    alone: bool
    form: bool
    validate: Callable[[Any], Any]
    command: Callable[[Request], Any]
    command_headers: Sequence[str]
    ignore: Sequence[str]
    business_key: Callable[[Any], str | None]
    effect: ExternalEffect
    protected: bool
    atomic: bool | None
    idle_timeout: Duration
    further_actions: Sequence[str]
    add_actions: Callable[[Any], Collection[str]]
    covers: Sequence[str]
    positions: bool | Literal["direct"]
    disregards_independent: bool | Callable[[Any], bool]
    summary: bool
    store_response: bool


@dataclass(frozen=True)
class Route:
    """A kind of write. The `guarded` decorators take the same options as keyword arguments."""

    resource: str
    """A format string over the path parameters and `command`, such as `payment/{command[order]}`."""
    action: str
    """The action that grants and approval rules name."""
    _: KW_ONLY
    conflicts: Conflicts = "human"
    """Who resolves a stale version or fence."""
    versioned: bool = True
    """Whether callers must send the version that they read. If not, the route rejects `If-Match`."""
    creates: bool = False
    """Whether the route creates a resource whose ID the server chooses. This implies `versioned=False`."""
    previews: bool = False
    """Whether to accept previews, which run the handler and roll it back. With `effect`, it does not run."""
    escape: bool = False
    """Whether to convert the resource with `ringfence.names.resource_id`."""
    text_keys: bool = False
    """Declares that keys such as `07` and `7` name different rows.

    Otherwise a route that is not `protected` accepts only the usual spelling of a number or UUID.
    """
    alone: bool = False
    """Whether to serialize all writers on the grant's scopes, for invariants across resources."""
    form: bool = False
    """Whether the body is a URL-encoded or multipart form. FastAPI and Django REST framework detect this."""
    validate: Callable[[Any], Any] | None = None
    """Checks the command and returns it with defaults applied. May raise `ValueError` or `Rejection`."""
    command: Callable[[Request], Any] | None = None
    """Returns the command as JSON. Default: the body. The guard adds the inputs that this does not read."""
    command_headers: Sequence[str] = ()
    """Request headers that change the effect. The guard adds any other that it sees the handler read.

    That includes the reads of a FastAPI dependency, but not those of middleware or of code that iterates over
    all headers. A retry with another value gets `422 fingerprint_conflict`, if the response is stored. An
    approved write that reads an unlisted header is rolled back and asks again, or after a real commit or the
    claim of an effect has an unknown outcome. The retry of an effect with an unknown outcome is not compared
    with an unlisted header.
    """
    ignore: Sequence[str] = ()
    """Parameters, headers, cookies and top-level members of the command that do not change the effect.

    The guard accepts them and leaves them out of the fingerprint, so no approval covers them.
    """
    business_key: Callable[[Any], str | None] | None = None
    """Returns the command's external ID, which deduplicates across idempotency keys."""
    effect: ExternalEffect | None = None
    """Declares an effect outside the database, which the handler begins with `Write.claim`."""
    protected: bool = False
    """Whether the guard compares the version of a protected table. A decorated handler then gets no `Write`.

    If the guard has `agent`, people can call the route too. With `effect`, the guard claims for the handler.
    """
    atomic: bool | None = None
    """Whether the handler's commits only set savepoints, so that a failure or a rejection undoes all of them.

    True promises that the handler has no effect outside the database. With false, its commits are real, and
    a rejection after the first leaves half a write. Default: they are real, but once the handler has
    committed twice, the route refuses agents until you choose. With `summary`, a second commit needs true.

    For an agent, any change after the first commit counts as a second. For a person, the guard counts the
    explicit commits after an `INSERT`, `UPDATE`, `DELETE` or `MERGE`, and records the route in the
    background. If you have corrected a handler, clear the list with `UPDATE ringfence.history SET
    repeated_commits = DEFAULT`.
    """
    idle_timeout: Duration | None = None
    """How long the handler may run between two statements. Default: the connection's limit, or 10 s."""
    further_actions: Sequence[str] = ()
    """The actions that `add_actions` may return, such as `large_refund`. None can be `create`."""
    add_actions: Callable[[Any], Collection[str]] | None = None
    """Takes the command, and returns a list of the further actions that it has besides the route's own.

    The grant must allow each, and the strictest rule applies. If this function fails, the write is rejected.
    """
    covers: Sequence[str] = ()
    """The further scopes that an approval of the write covers, such as `port/**` or `account/{to}`.

    A name is a path parameter, or else a top-level field of the command. Their rules apply to the write.
    """
    positions: bool | Literal["direct"] | None = None
    """Whether to check every resource that the write changes against the caller's read positions.

    This makes the version optional. `"direct"` also requires a direct read of the route's own resource.
    With `effect`, only that resource is checked, before the claim. Default: true on a protected route. An
    effect on another route is checked too if it has no version, and a protected table has its resource.
    """
    disregards_independent: bool | Callable[[Any], bool] = False
    """Declares that the command neither sets nor depends on the independent columns. This needs `positions`.

    A function takes the command, and returns the declaration for it.
    """
    summary: bool = False
    """Whether to run a write that needs approval and roll it back, so that the approver sees its changes.

    This promises that a rollback undoes everything that the handler does. It needs `protected`. The approval
    then covers the resources that the write changes, without `covers`.
    """
    store_response: bool = False
    """Declares that a response may be stored for retries although it has `Cache-Control: no-store`.

    A response with a credential, or above 64 KiB, is still not stored.
    """

    def __post_init__(self) -> None:
        if not ACTION.fullmatch(self.action):
            raise ConfigurationError(f"invalid action {self.action!r}; use 1 to 64 of A-Z a-z 0-9 . _ : -")
        if self.conflicts not in ("human", "reread", "owner"):
            raise ConfigurationError(f"invalid conflicts={self.conflicts!r}; use human, reread or owner")
        for name in ("command_headers", "ignore"):
            if isinstance(getattr(self, name), str):
                raise ConfigurationError(f"{name} is a string; pass a list of names")
        if not isinstance(self.atomic, bool | None):
            raise ConfigurationError(f"invalid atomic={self.atomic!r}; use True or False")
        if not isinstance(self.store_response, bool):
            raise ConfigurationError(f"invalid store_response={self.store_response!r}; use True or False")
        if not isinstance(self.effect, ExternalEffect | None):
            raise ConfigurationError(f"invalid effect={self.effect!r}; pass `ExternalEffect(deadline)`")
        if self.idle_timeout is not None and not 0.001 <= seconds("idle_timeout", self.idle_timeout) <= 86400:
            raise ConfigurationError(f"invalid idle_timeout={self.idle_timeout!r}; use 1 ms to one day")
        placeholders(self)
        check_declaration(self)
        # For an effect on another route, `None` leaves the decision to the database.
        if self.positions is None and (self.protected or not self.effect):
            object.__setattr__(self, "positions", self.protected)
        _check_positions(self)
        _check_summary(self)
        if self.creates or self.positions:
            object.__setattr__(self, "versioned", False)


def position_check(route: Route) -> bool | Literal["direct"]:
    """Return the member `check_positions` of the route's attempts."""
    return not route.versioned if route.positions is None else route.positions


def _check_positions(route: Route) -> None:
    if not isinstance(route.positions, bool | None) and route.positions != "direct":
        raise ConfigurationError(f'invalid positions={route.positions!r}; use True, False or "direct"')
    if route.positions and not route.protected:
        raise ConfigurationError("`positions` checks only protected tables; add `protected=True`")
    if POSITION_HEADER in map(str.lower, route.command_headers):
        raise ConfigurationError("a retry can have other read positions; remove them from `command_headers`")

    declared = route.disregards_independent
    if not (isinstance(declared, bool) or callable(declared)) or inspect.iscoroutinefunction(declared):
        raise ConfigurationError(
            f"invalid disregards_independent={declared!r}; pass a bool, or a `def` that takes the command"
        )
    if declared and route.effect:
        raise ConfigurationError(
            "`disregards_independent` is checked after the handler, too late for an `effect`; remove it"
        )
    if declared and not route.positions:
        raise ConfigurationError(
            "`disregards_independent` applies to read positions; use it on a protected route that checks them"
        )


def _check_summary(route: Route) -> None:
    if not isinstance(route.summary, bool):
        raise ConfigurationError(f"invalid summary={route.summary!r}; use True or False")
    if route.summary and not route.protected:
        raise ConfigurationError("`summary` shows only protected tables; add `protected=True`")
    if route.summary and route.effect:
        raise ConfigurationError(
            "`summary` runs the handler before its approval, and no rollback undoes an `effect`; "
            "use `summary=False` on this route"
        )


def placeholders(route: Route) -> set[str]:
    """Return the names in the route's resource."""
    return set(_names_in(route.resource))


@functools.lru_cache(1024)
def _names_in(resource: str) -> set[str]:
    try:
        fields = [name for _, name, _, _ in string.Formatter().parse(resource) if name is not None]
    except ValueError as error:
        raise ConfigurationError(f"invalid resource {resource!r}: {error}; use `note/{{id}}`") from None
    return {re.split(r"[.\[]", name)[0] for name in fields}


def require_parameters(route: Route, path: str, names: Sequence[str]) -> None:
    if missing := sorted(placeholders(route) - {"command", *names}):
        raise ConfigurationError(
            f"the resource {route.resource!r} names {missing}, which the path {path!r} lacks; "
            "use its path parameters, or `{command[NAME]}` for a member of the body"
        )
