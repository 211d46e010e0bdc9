"""The declaration of an endpoint, whose requests name their own operations."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from ..._common.log import guard_log as log
from ...errors import ConfigurationError
from ...names import resource_id
from .._common.messages import Request, Response
from .._common.rejection import Json, Rejection
from .route import Route, RouteOptions

READ: Mapping[str, Any] = {"read": True}
UNGUARDED: Mapping[str, Any] = {"unguarded": True}

Table = Mapping[str, str | Mapping[str, Any]]

_ROUTE_OPTIONS = RouteOptions.__annotations__.keys() - {"command", "effect", "escape", "form", "protected"}
_OWN_MEMBERS = {"name", "action", "resource", "command", "selection", "has_credential", "replay"}


class Operations:
    """Tells `endpoint` what an agent's request does. `graphql`, `json_rpc` and `mcp` return one.

    Args:
        operation: Takes the `Request`, and returns `{"read": True}`, `{"unguarded": True}`, a write, or
            `None` to refuse it. A write has a `name` and an `action`. It can have a `resource`, the
            options of a protected `Route`, and a `command`, which is the body by default.
        failed: Takes a write's `Response` with a status below 400, and returns whether it reports a failure.
            Unless the handler has committed, the write is then rolled back and gets the status 422.
    """

    _table: "OperationTable | None" = None

    def __init__(
        self,
        operation: Callable[[Request], Mapping[str, Any] | None],
        failed: Callable[[Response], bool] | None = None,
    ) -> None:
        self._operation, self._failed = operation, failed

    def _starts_session(self, request: Request) -> bool:
        """Whether the server may run later requests in the context of this read."""
        return False

    def _stream_check(self) -> Callable[[bytes], None]:
        """Return a function that gets each part of a write's event stream, and may raise `Rejection`."""
        return lambda _: None


@dataclass(frozen=True)
class OperationRoute(Route):
    """One kind of write to an endpoint. `resource` is its own, even if a request names another."""

    name: str | None = None
    """`None` stands for every operation."""


def route_of(prefix: str, write: Mapping[str, Any]) -> OperationRoute:
    name = write.get("name")
    if not isinstance(name, str) or not isinstance(write.get("action"), str):
        raise ConfigurationError(
            f"the operation {name!r} lacks its `name` or `action`; "
            'declare both, or `{"read": True}` or `{"unguarded": True}` alone'
        )
    if unknown := sorted(write.keys() - _ROUTE_OPTIONS - _OWN_MEMBERS):
        raise ConfigurationError(
            f"the operation {name!r} has the unknown options {unknown}; use some of {sorted(_ROUTE_OPTIONS)}"
        )

    options = {option: write[option] for option in write.keys() & _ROUTE_OPTIONS}
    # `@` keeps this apart from the tables' names.
    resource = resource_id(f"{prefix}/@{name}")
    return OperationRoute(resource, write["action"], name, protected=True, escape=True, **options)


class OperationTable:
    """The owner's list of operations. `noun` is the protocol's word for one."""

    def __init__(self, table: Table, noun: str) -> None:
        self._noun = noun
        self._entries: dict[str, Mapping[str, Any]] = {}
        for name, entry in table.items():
            options = {"action": entry} if isinstance(entry, str) else entry
            self._entries[name] = options if options in (READ, UNGUARDED) else {**options, "name": name}

    def writes(self) -> list[Mapping[str, Any]]:
        return [entry for entry in self._entries.values() if "name" in entry]

    def entry(self, name: str) -> Mapping[str, Any]:
        if name not in self._entries:
            detail = f"the {self._noun} {name[:100]!r} is closed to agents; the service's owner must list it"
            raise Rejection("forbidden", detail, field="operation")
        return self._entries[name]


def write_of(entry: Mapping[str, Any], arguments: Any, **members: Any) -> Json:
    """Complete a table's entry for one request."""
    write = {**entry, "command": arguments, **members}
    if not callable(entry.get("resource")):
        return write

    try:
        return write | {"resource": entry["resource"](arguments)}
    except Rejection:
        raise
    except Exception as error:
        log.info("the `resource` function of %s failed", entry["name"], exc_info=True)
        detail = f"the arguments of {entry['name']} name no resource ({type(error).__name__}); correct them"
        raise Rejection("invalid_field", detail) from None
