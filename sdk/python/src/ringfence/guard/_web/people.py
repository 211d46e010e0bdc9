"""A person's write to a protected route. The guard checks nothing, but agents must learn of its effect."""

import asyncio
import dataclasses
import functools
import hashlib
import json
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from contextvars import ContextVar
from typing import Any, TypeVar

import psycopg

from ..._common.log import guard_log as log
from ..._common.time import seconds
from ...errors import ConfigurationError
from .._common.credentials import is_credential_header
from .._common.messages import Request, Response, is_form, problem_response
from .._common.rejection import Json, Rejection, from_verdict
from .._database.commit_counts import CommitCount, counting, current_count
from .._database.coroutines import resolved
from .._database.drivers import outage_response, raised_rejection
from .._guard import Guard
from .._route.command import Command, business_key_of, resource_of
from .._route.route import Route, placeholders
from .._write.execution import with_outcome
from .._write.repeated_commits import undecided_name
from .._write.replays import storable, stored_response
from .startup import Endpoint

T = TypeVar("T")

_CLAIM = "SELECT ringfence.claim_personal_effect(CAST(%s AS jsonb))::text"
_END = """
    SELECT ringfence.end_personal_effect(
        CAST(%s AS jsonb), CAST(%s AS integer), CAST(%s AS jsonb), CAST(%s AS bytea))"""

# The resource and action of the effect whose handler is running.
_CLAIMED: ContextVar[tuple[str, str] | None] = ContextVar("ringfence_personal_effect", default=None)


def counting_commits(endpoint: Endpoint, method: str) -> AbstractContextManager[None]:
    """Record the route if the block commits twice. A route that another one calls counts as that one."""
    endpoint.guard._services.activity.note_request()
    name = undecided_name(endpoint.route, method, endpoint.name)
    if not name or current_count():
        return nullcontext()
    return counting(CommitCount(functools.partial(endpoint.guard._repeated_commits.note, name)))


async def serve_effect(
    endpoint: Endpoint,
    request: Request,
    run: Callable[[], Any],
    convert: Callable[[Any], Any],
    is_async: bool = False,
) -> Any:
    """Return the framework's result of `run`, or the guard's `Response` if the handler must not run.

    `convert` makes a `Response` of that result. With `is_async`, both functions may be `async`.
    """
    guard, effect = endpoint.guard, _describe(endpoint.route, request)
    # An inner view, as of a PATCH that calls the PUT, would wait for the claim of the outer one.
    if not effect or _CLAIMED.get() == (effect["resource"], effect["action"]):
        return await resolved(run())

    async def blocking(call: Callable[..., T], *args: object) -> T:
        return await asyncio.to_thread(call, *args) if is_async else call(*args)

    claim = await blocking(_claim, guard, effect)
    if isinstance(claim, Response):
        return claim

    token = _CLAIMED.set((effect["resource"], effect["action"]))
    try:
        result = await resolved(run())
        response = await _converted(result, convert) if "attempt" in claim else None
    except Exception as error:
        await blocking(_end, guard, claim, await _status_of(error, request) if "attempt" in claim else None)
        raise
    finally:
        _CLAIMED.reset(token)

    stored = storable(response, ignores_no_store=endpoint.route.store_response)
    await blocking(_end, guard, claim, response.status if response else 200, stored)
    return response.native if response and response.native is not None else result


def _describe(route: Route, request: Request) -> Json | None:
    """Return the argument of the claim, or `None` if the request names no resource.

    An invalid request is left to the handler, which has its own errors for people.
    """
    assert route.effect
    command = business_key = None
    try:
        if route.business_key or "command" in placeholders(route):
            command = Command(dataclasses.replace(route, form=is_form(request.headers)), request).value
            business_key = business_key_of(route, command)
    except Exception as error:
        log.info("a person's write to %s has no valid command: %s", route.resource, type(error).__name__)
    try:
        resource = resource_of(route, request, command)
    except Rejection:
        return None

    key = request.headers.get("idempotency-key")
    return {
        "resource": resource,
        "action": route.action,
        "key": key,
        "business_key": business_key,
        "request": _digest(request) if key or business_key else None,
        "deadline_ms": round(seconds("deadline", route.effect.deadline) * 1000),
    }


def _digest(request: Request) -> str:
    """Include the credentials, because the guard cannot otherwise tell one person from another."""
    headers = sorted(pair for pair in request.headers.items() if pair[0] != "idempotency-key")
    credentials = [pair for pair in headers if is_credential_header(pair[0])]
    query = sorted(getattr(request.query, "multi_items", request.query.items)())
    head = ascii([request.method, request.path, query, request.form, request.validated, credentials])
    return hashlib.sha256(head.encode() + b"\n" + request.body).hexdigest()


def _claim(guard: Guard, effect: Json) -> Json | Response:
    """Return the claim, or the response to a request whose handler must not run. Blocks."""
    # People are served before the guard has reached its cluster.
    effect = (
        effect | guard._services.settings | {"cluster": guard._keys.cluster, "tenant": guard._keys.tenant}
    )

    def claim() -> Json:
        return dict(json.loads(guard._services.transact(lambda db: db.value(_CLAIM, effect))))

    try:
        try:
            verdict = claim()
        except (psycopg.errors.InvalidSchemaName, psycopg.errors.UndefinedFunction):
            guard._prepare_schema()
            verdict = claim()
    except Exception as error:
        rejection = raised_rejection(error)
        return problem_response(rejection) if rejection else outage_response(error)

    if verdict["verdict"] == "refused":
        return problem_response(from_verdict(verdict))
    if verdict["verdict"] == "done":
        return with_outcome(stored_response(verdict, None), verdict["outcome"])
    return verdict


def _end(guard: Guard, claim: Json, status: int | None, stored: Json | None = None) -> None:
    """Store the outcome, which is unknown without a status. Blocks."""
    _, headers, body = (stored or storable(None)).values()
    try:
        guard._services.transact(lambda db: db.value(_END, claim, status, headers, body))
    except Exception as error:
        # The effect has happened, so its caller must get the response. The record expires as unknown.
        log.warning("failed to record the outcome of a person's effect: %s", error)


async def _converted(result: Any, convert: Callable[[Any], Any]) -> Response | None:
    try:
        response: Response = await resolved(convert(result))
    except ConfigurationError:
        return None  # A streamed success cannot be stored.
    return response


async def _status_of(error: Exception, request: Request) -> int | None:
    """Return the status with which the application will respond to an error, if that is known."""
    if isinstance(error, Rejection):
        return error.status
    try:
        response = await resolved(request.render_error(error)) if request.render_error else None
    except Exception:
        return None
    return response.status if response else None
