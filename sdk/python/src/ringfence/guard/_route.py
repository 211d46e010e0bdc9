"""The declaration of a guarded route, and the resource and command of its requests."""

import re
import string
from collections.abc import Callable, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import Any, Literal, TypedDict

from ..errors import ConfigurationError
from ..names import is_resource_id, resource_id
from ._messages import Request
from ._rejection import Json, Rejection

DISCOVERY_PATH = "/.well-known/ringfence-guard"
WRITE_METHODS = ("DELETE", "PATCH", "POST", "PUT")
# The attribute of a decorated handler that holds its `x-ringfence` object.
DECLARATION = "x_ringfence"
_MAX_BUSINESS_KEY_BYTES = 255

Conflicts = Literal["human", "reread", "owner"]


class RouteOptions(TypedDict, total=False):
    """The keyword arguments of `Route`, which the decorators pass on."""

    conflicts: Conflicts
    versioned: bool
    previews: bool
    escape: bool
    alone: bool
    validate: Callable[[Any], Any]
    command: Callable[[Request], Any]
    command_headers: Sequence[str]
    business_key: Callable[[Any], str | None]


@dataclass(frozen=True)
class Route:
    """A kind of write. `resource` is a format string over the path parameters and `command`."""

    resource: str
    action: str
    _: KW_ONLY
    conflicts: Conflicts = "human"
    """Who resolves a stale version or fence."""
    versioned: bool = True
    """Whether callers must send the version that they read."""
    previews: bool = False
    """Whether to accept previews, which run the handler and roll it back."""
    escape: bool = False
    """Whether to convert the resource with `ringfence.names.resource_id`."""
    alone: bool = False
    """Whether to serialize all writers on the grant's scopes, for invariants across resources."""
    validate: Callable[[Any], Any] | None = None
    """Checks the command and returns it with defaults applied. May raise `ValueError` or `Rejection`."""
    command: Callable[[Request], Any] | None = None
    """Returns everything that changes the effect, as JSON. Default: the body."""
    command_headers: Sequence[str] = ()
    """Request headers that change the effect."""
    business_key: Callable[[Any], str | None] | None = None
    """Returns the command's external ID, which deduplicates across idempotency keys."""

    def __post_init__(self) -> None:
        if not re.fullmatch(r"[A-Za-z0-9._:-]{1,64}", self.action):
            raise ConfigurationError(f"invalid action {self.action!r}; use 1 to 64 of A-Z a-z 0-9 . _ : -")
        if self.conflicts not in ("human", "reread", "owner"):
            raise ConfigurationError(f"invalid conflicts={self.conflicts!r}; use human, reread or owner")
        if isinstance(self.command_headers, str):
            raise ConfigurationError("command_headers is a string; pass a list of names")


def command_of(route: Route, request: Request) -> Any:
    command = route.command(request) if route.command else _body_as_command(route, request)
    try:
        return route.validate(command) if route.validate else command
    except ValueError as error:
        raise Rejection("invalid_field", str(error)) from error


def _body_as_command(route: Route, request: Request) -> Any:
    # An input that is not fingerprinted could change the effect of an approved or replayed write.
    named = {name for _, name, _, _ in string.Formatter().parse(route.resource)}
    if unused := sorted(request.params.keys() - named):
        raise ConfigurationError(
            f"the resource {route.resource!r} omits the path parameters {unused}; "
            "add them to it, or pass `command=` and include them in the command"
        )
    if request.query:
        raise Rejection("unknown_field", "this route takes no query parameters", field=min(request.query))
    body = request.json()
    return body if request.validated is None else request.validated


def with_headers(route: Route, request: Request, command: Any) -> Any:
    """Return the form of the command that is fingerprinted."""
    headers: Json = {name.lower(): request.headers.get(name.lower()) for name in route.command_headers}
    return {"body": command, "headers": headers} if headers else command


def resource_of(route: Route, request: Request, command: Any) -> str:
    try:
        name = route.resource.format_map({"command": command, **request.params})
        resource = resource_id(name) if route.escape else name
    except (LookupError, TypeError, ValueError) as error:
        raise Rejection("invalid_resource", f"cannot fill in `{route.resource}`: {error!r}") from error
    if not is_resource_id(resource):
        detail = "a resource ID has 1 to 16 segments, each of 1 to 128 of `A-Z a-z 0-9 . _ ~ : @ + -`"
        raise Rejection("invalid_resource", detail)
    return resource


def business_key_of(route: Route, command: Any) -> str | None:
    key = route.business_key(command) if route.business_key else None
    if key is None:
        return None
    if not isinstance(key, str) or "\0" in key or not 0 < len(key.encode()) <= _MAX_BUSINESS_KEY_BYTES:
        raise Rejection("invalid_field", "the business key must be a string of 1 to 255 bytes without NUL")
    return key
