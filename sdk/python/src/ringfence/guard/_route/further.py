"""The actions that a command adds to its route's, and the further scopes that its approval covers."""

import inspect
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from ..._common.log import guard_log as log
from ...errors import ConfigurationError
from ...names import is_resource_id, resource_id
from .._common.rejection import Json, Rejection

if TYPE_CHECKING:
    from .route import Route

ACTION = re.compile(r"[A-Za-z0-9._:-]{1,64}")
_PLACEHOLDER = re.compile(r"\{(?:(?P<name>\w+)|command\[(?P<field>[^\]]+)\])\}")
_SUBTREE = "/**"
# The cluster accepts no more in one operation.
_MAX_ACTIONS = 16
_MAX_SCOPES = 64


@dataclass(frozen=True)
class Further:
    actions: Sequence[str] = ()
    covers: Sequence[str] = ()

    def members(self) -> Json:
        """Return the members of an attempt, a preview or a claim."""
        members = {"further_actions": self.actions, "covers": self.covers}
        return {name: list(values) for name, values in members.items() if values}

    def includes(self, scope: str) -> bool:
        return any(
            own == scope or (own.endswith(_SUBTREE) and f"{scope}/".startswith(own.removesuffix("**")))
            for own in self.covers
        )


def check_declaration(route: "Route") -> None:
    for name, limit in (("further_actions", _MAX_ACTIONS), ("covers", _MAX_SCOPES)):
        values = getattr(route, name)
        if not _is_strings(values) or len(values) > limit:
            raise ConfigurationError(f"invalid {name}={values!r}; pass a list of at most {limit} strings")

    for action in route.further_actions:
        if not ACTION.fullmatch(action):
            raise ConfigurationError(f"invalid further action {action!r}; use 1 to 64 of A-Z a-z 0-9 . _ : -")
        if action.lower() == "create":
            raise ConfigurationError(
                f"{action!r} cannot be a further action, because it lets a write add resources outside its "
                "grant; give it a route of its own"
            )
        if action == route.action:
            raise ConfigurationError(f"{action!r} is the route's own action; remove it from further_actions")

    add = route.add_actions
    if add is not None and (not callable(add) or inspect.iscoroutinefunction(add)):
        raise ConfigurationError("`add_actions` is not a plain function; pass a `def` that takes the command")
    if bool(route.further_actions) != (add is not None):
        raise ConfigurationError("`further_actions` and `add_actions` need each other; pass both")

    for template in route.covers:
        sample = _PLACEHOLDER.sub("x", template.removesuffix(_SUBTREE))
        if not (re.fullmatch(r"[^*{}]+", sample) if route.escape else is_resource_id(sample)):
            raise ConfigurationError(
                f"invalid scope {template!r} in covers; use a template such as `account/{{to}}` or `port/**`"
            )


def needs_command(route: "Route", params: Mapping[str, Any]) -> bool:
    placeholders = (found for template in route.covers for found in _PLACEHOLDER.finditer(template))
    return bool(route.add_actions) or any(found["name"] not in params for found in placeholders)


def published_covers(route: "Route", params: Collection[str]) -> list[str]:
    """Return the route's `covers` in a form that tells a path parameter from a field of the command."""

    def spell(placeholder: re.Match[str]) -> str:
        name = placeholder["name"]
        return f"{{command[{name}]}}" if name and name not in params else placeholder[0]

    return sorted({_PLACEHOLDER.sub(spell, template) for template in route.covers})


def further_of(route: "Route", params: Mapping[str, Any], command: Any) -> Further:
    """Raise `Rejection` if the route's function fails, or a template cannot be filled in."""
    actions = _added_actions(route, route.add_actions, command) if route.add_actions else ()
    scopes = {_scope_of(template, route.escape, params, command) for template in route.covers}
    # A retry must claim the same lists, or the cluster would take it for another operation.
    return Further(sorted({*actions}), sorted(scopes))


def _added_actions(route: "Route", add: Callable[[Any], Any], command: Any) -> Any:
    try:
        actions = add(command)
    except Rejection:
        raise
    except Exception as error:
        log.warning("`add_actions` of a write to %s failed", route.resource, exc_info=True)
        detail = (
            f"the route's `add_actions` failed for this command with {type(error).__name__}; "
            "correct the command, or ask the service's owner to check the log"
        )
        raise Rejection("invalid_field", detail) from None

    if not _is_strings(actions) or not {*actions} <= {*route.further_actions}:
        log.warning("`add_actions` of a write to %s returned %r", route.resource, actions)
        detail = (
            "the route's `add_actions` did not return a list of its `further_actions`; "
            "ask the service's owner to correct it"
        )
        raise Rejection("forbidden", detail)
    return actions


def _is_strings(values: object) -> bool:
    return isinstance(values, list | tuple | set | frozenset) and all(isinstance(it, str) for it in values)


def _scope_of(template: str, escape: bool, params: Mapping[str, Any], command: Any) -> str:
    def fill(placeholder: re.Match[str]) -> str:
        name = placeholder["name"] or placeholder["field"]
        if placeholder["name"] in params:
            segments = [] if params[name] is None else str(params[name]).split("/")
        else:
            value = command.get(name) if isinstance(command, dict) else None
            segments = [str(value)] if isinstance(value, str | int) and not isinstance(value, bool) else []

        # Escaping drops some of these, which would turn `account/{to}/**` into `account/**`.
        if not segments or any(segment in ("", ".", "..") or "/" in segment for segment in segments):
            detail = f"`{name}` is missing or invalid in `{template}`; send an integer, or a name without `/`"
            raise Rejection("invalid_field", detail, field=name)
        return "/".join(segments)

    stem = template.removesuffix(_SUBTREE)
    name = _PLACEHOLDER.sub(fill, stem)
    try:
        resource = resource_id(name) if escape else name
    except ValueError as error:
        raise Rejection("invalid_resource", f"cannot fill in `{template}`: {error}") from error
    if not is_resource_id(resource):
        detail = f"cannot fill in `{template}`; use values with 1 to 128 of `A-Z a-z 0-9 . _ ~ : @ + -`"
        raise Rejection("invalid_resource", detail)
    return resource + template.removeprefix(stem)
