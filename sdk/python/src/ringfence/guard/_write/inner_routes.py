"""Runs a guarded view that another one calls as a part of the caller's write."""

import copy
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import TypeVar

from .._common.messages import Request
from .._common.overrides import overridden
from .._common.rejection import Json, Rejection, from_verdict
from .._database.coroutines import run_blocking
from .._database.database import Database, is_idle
from .._route.command import Command, business_key_of, check_spelling, disregards_independent, resource_of
from .._route.further import Further, further_of, needs_command
from .._route.route import Route, placeholders
from .attempt import Attempt
from .write import Write

T = TypeVar("T")

_BATCH_REMEDY = (
    "let both routes check read positions, as a protected route does without `positions=False`, or move "
    "their shared work to a plain function"
)


@dataclass
class OpenWrite:
    """A write whose handler is running. `owner` identifies its guard."""

    owner: object
    db: Database
    write: Write
    handle: str
    has_ended: bool = False
    rejection: Rejection | None = None

    def call(self, route: Route, request: Request, handler: Callable[[Write], T]) -> T:
        """Run an inner route's handler, or raise `Rejection` if this write does not meet its rules."""
        with overridden(self.write, command=run_blocking(self._admit(route, request))):
            return handler(self.write)

    async def call_async(self, route: Route, request: Request, handler: Callable[[Write], Awaitable[T]]) -> T:
        with overridden(self.write, command=await self._admit(route, request)):
            return await handler(self.write)

    async def _admit(self, route: Route, request: Request) -> object:
        """Return the inner route's command."""
        request.account = self.write._attempt.request.account
        try:
            uses_command = _uses_command(route) or needs_command(route, request.params)
            command = Command(route, request).value if uses_command else None
            resource = resource_of(route, request, command)
            check_spelling(route, request, command)
            further = further_of(route, request.params, command)
            self._require_options(route, resource, command, further)
            await self._require_grant(resource, [route.action, *further.actions])
        except Rejection as rejection:
            self.rejection = self.rejection or rejection
            self.write._confinement.fail(rejection)
            raise
        return copy.deepcopy(command)

    def _require_options(self, route: Route, resource: str, command: object, further: Further) -> None:
        attempt = self.write._attempt
        outer = attempt.route
        if attempt.preview and not route.previews:
            detail = f"this route calls that of {resource}, which does not support `Ringfence-Preview`"
            raise Rejection("invalid_precondition", detail)

        has_same_version = resource == attempt.resource and route.protected == outer.protected
        is_same_operation = has_same_version and route.action == outer.action
        business_key = business_key_of(route, command)
        needs = {
            "its own version": route.versioned and not (has_same_version and outer.versioned),
            "`positions`": route.positions and not outer.positions,
            "a direct read": route.positions == "direct"
            and not (has_same_version and outer.positions == "direct"),
            "a check of the independent columns": attempt.disregards_independent
            and not disregards_independent(route, command),
            "its own `Write`": not route.protected and not has_same_version,
            "its `effect`": route.effect and not (is_same_operation and route.effect == outer.effect),
            "its `business_key`": business_key
            and not (is_same_operation and business_key == attempt.business_key),
            "an outer route without `summary`": outer.summary and not route.summary,
            "`atomic`": route.atomic and not outer.atomic,
            "`alone`": route.alone and not outer.alone,
            "its `command_headers`": _lowercase(route) - _lowercase(outer),
            "its `covers`": not all(
                scope == attempt.resource or attempt.further.includes(scope) for scope in further.covers
            ),
        }
        if unmet := [name for name, is_unmet in needs.items() if is_unmet]:
            # A write has one version, so a batch cannot be declared like the route of each of its rows.
            is_batch = route.versioned and route.protected and resource != attempt.resource
            remedy = _BATCH_REMEDY if is_batch else "declare both alike"
            raise Rejection(
                "forbidden",
                f"this route calls that of {resource} ({route.action}), which needs {' and '.join(unmet)}; "
                f"call that route directly, or ask the service's owner to {remedy}",
            )

    async def _require_grant(self, resource: str, actions: list[str]) -> None:
        attempt = self.write._attempt
        if resource != attempt.resource and (lack := await self._inspect("inner_resource", resource)):
            raise from_verdict(lack)

        for action in actions:
            if action != attempt.route.action and action not in attempt.further.actions:
                await self._require_action(resource, action)

    async def _require_action(self, resource: str, action: str) -> None:
        refusal = await self._inspect("inner_action", resource, action)
        if refusal and "scope" not in refusal:
            raise from_verdict(refusal)
        if _may_create_denied_rows(self.write._attempt, action):
            detail = (
                f"this route calls one with the action {action}, which a rule denies on some "
                "resources; call that route directly"
            )
            raise Rejection("action_not_permitted", detail, resource=resource)
        if refusal:
            scope, error = refusal["scope"], refusal["error"]
            needs_approval = error == "approval_required"
            problem = "is denied or needs its own approval" if needs_approval else "the grant does not allow"
            detail = (
                f"this route calls one with the action {action}, which {problem} on {scope}; "
                "call that route directly, or acquire a lease without that limit"
            )
            raise Rejection(error, detail, resource=resource)

    async def _inspect(self, question: str, resource: str, action: str | None = None) -> Json | None:
        # Like the handler's own statements, this must not begin a transaction after the guard's has ended.
        self.write._confinement.require_open(is_idle(await self.db.driver_connection()))
        arguments = {"question": question, "handle": self.handle, "resource": resource, "action": action}
        refusal: Json | None = await self.db.call("inspect_write", **arguments)
        return refusal


_OPEN: ContextVar[OpenWrite | None] = ContextVar("ringfence_open_write", default=None)


@contextmanager
def accepting_inner_routes(write: OpenWrite) -> Iterator[None]:
    token = _OPEN.set(write)
    try:
        yield
    except Exception:
        if not write.rejection:
            raise
    finally:
        _OPEN.reset(token)
        write.has_ended = True  # A task that outlives the handler keeps a copy of its context.

    # The handler may have caught it, and would then report a success for half of its work.
    if write.rejection:
        raise write.rejection


def enclosing_write(owner: object, headers: Mapping[str, str]) -> OpenWrite | None:
    """Return the write whose handler is making this call, unless the request is a write with its own key."""
    write = _OPEN.get()
    if not write or write.has_ended or write.owner is not owner:
        return None
    key, outer_key = (
        headers.get("idempotency-key"),
        write.write._attempt.request.headers.get("idempotency-key"),
    )
    return write if key == outer_key or "ringfence-grant" not in headers else None


def _may_create_denied_rows(attempt: Attempt, action: str) -> bool:
    """New rows can lie outside every scope, where the database applies only the outer action's denials."""

    def names(rule: Json, wanted: str) -> bool:
        return any(each.lower() in ("*", wanted.lower()) for each in rule.get("a", ["*"]))

    rules, outer = attempt.grant.get("rules") or [], attempt.route.action
    may_create = outer == "create" or not (attempt.expected and attempt.expected.versions)
    is_denied = any(rule.get("deny") and names(rule, action) for rule in rules)
    return may_create and is_denied and any(names(rule, action) != names(rule, outer) for rule in rules)


def _uses_command(route: Route) -> bool:
    """The outer route's command has the caller's inputs, so any other inner route can take any body."""
    has_function = any(map(callable, (route.validate, route.business_key, route.disregards_independent)))
    return not route.protected or has_function or "command" in placeholders(route)


def _lowercase(route: Route) -> set[str]:
    return {name.lower() for name in route.command_headers}
