"""Runs a guarded view that another one calls as a part of the caller's write."""

import copy
import json
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import TypeVar

from .._common.messages import Request
from .._common.overrides import overridden
from .._common.rejection import Json, Rejection, from_verdict
from .._database.database import Database, run_blocking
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

_LACK_OF_COVER = "SELECT ringfence.lack_of_cover(CAST(%s AS jsonb), CAST(%s AS text))::text"
_DENIAL = """
    SELECT ringfence.denial(
        CAST(%s AS jsonb) || jsonb_build_object('action', CAST(%s AS text)), CAST(%s AS text))::text"""
# The database checks the changed rows against the outer action, so the inner one must be allowed wherever
# that is. Without `rules`, a scope needs approval if any of its resources does.
_STRICTER_SCOPE = """
    SELECT min(jsonb_build_array(scope->>'s', own->>'error')::text)
    FROM CAST(%s AS jsonb) AS attempt, CAST(%s AS text) AS action,
        ringfence.expand_grant(attempt->'grant') AS claims, jsonb_array_elements(claims->'scopes') AS scope,
        jsonb_build_object('grant', claims - 'rules', 'resource', scope->>'s', 'covers', NULL) AS whole_scope,
        ringfence.cover(attempt || whole_scope) AS enclosing,
        jsonb_build_object('action', action, 'further_actions', NULL) AS only_action,
        ringfence.cover(attempt || whole_scope || only_action) AS own
    WHERE enclosing->>'verdict' = 'permitted'
        AND (own->>'verdict' = 'refused' OR own->'needs_approval' = 'true')"""


@dataclass
class OpenWrite:
    """A write whose handler is running. `owner` identifies its guard."""

    owner: object
    db: Database
    write: Write
    document: Json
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
        attempt, db = self.write._attempt, self.db
        if resource != attempt.resource and (lack := await db.value(_LACK_OF_COVER, self.document, resource)):
            raise from_verdict(json.loads(lack))

        for action in actions:
            if action != attempt.route.action and action not in attempt.further.actions:
                await self._require_action(resource, action)

    async def _require_action(self, resource: str, action: str) -> None:
        attempt, db = self.write._attempt, self.db
        if denial := await db.value(_DENIAL, self.document, action, resource):
            raise from_verdict(json.loads(denial))
        if _may_create_denied_rows(attempt, action):
            detail = (
                f"this route calls one with the action {action}, which a rule denies on some "
                "resources; call that route directly"
            )
            raise Rejection("action_not_permitted", detail, resource=resource)
        if stricter := await db.value(_STRICTER_SCOPE, self.document, action):
            scope, error = json.loads(stricter)
            problem = "the grant does not allow" if error else "is denied or needs its own approval"
            detail = (
                f"this route calls one with the action {action}, which {problem} on {scope}; "
                "call that route directly, or acquire a lease without that limit"
            )
            raise Rejection(error or "approval_required", detail, resource=resource)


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
