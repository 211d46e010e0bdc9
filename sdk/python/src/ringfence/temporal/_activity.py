"""The worker's side: an activity takes over its job."""

import functools
import inspect
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack
from typing import Any, Concatenate, ParamSpec, TypeVar, get_type_hints, overload

from temporalio import activity

from .._client import AsyncClient, Client
from .._common.dual import block
from .._common.io import plain_result
from .._common.time import Duration
from .._handles import AsyncTakenLease, TakenLease
from .._job.approval_waits import pause_if_pending
from .._job.moves import Moves
from ..errors import ConfigurationError
from ._assigner import WAITS_SUFFIX
from ._failures import classified_errors, classified_job_errors
from ._heartbeats import heartbeats_in_task, heartbeats_in_thread

P = ParamSpec("P")
T = TypeVar("T")
Function = Callable[..., Any]


@overload
def assigned(
    client: AsyncClient,
    *,
    ttl: Duration = 10,
    http: Any = None,
    routing: Sequence[str] | None = None,
    moved: Mapping[str, str] | None = None,
) -> Callable[
    [Callable[Concatenate[AsyncTakenLease, P], Awaitable[T]]],
    Callable[Concatenate[str, P], Awaitable[T | None]],
]: ...


@overload
def assigned(
    client: Client,
    *,
    ttl: Duration = 10,
    http: Any = None,
    routing: Sequence[str] | None = None,
    moved: Mapping[str, str] | None = None,
) -> Callable[[Callable[Concatenate[TakenLease, P], T]], Callable[Concatenate[str, P], T | None]]: ...


def assigned(
    client: Client | AsyncClient,
    *,
    ttl: Duration = 10,
    http: Any = None,
    routing: Sequence[str] | None = None,
    moved: Mapping[str, str] | None = None,
) -> Callable[[Function], Function]:
    """Make an activity take the job whose ID is its first argument, and pass the job in its place.

    Put it on a function, below `activity.defn`. It sends the activity's heartbeats, without details, so each
    attempt starts at the beginning. If the job has finished, the activity returns `None` without running.
    A later attempt replaces the worker of a job at once, and any other delivery waits for that worker.

    `ApprovalDenied`, `AssignmentExpired`, `AssignmentCanceled`, `ForeignAssignment`, `StepError` and
    `WriteLost` become a non-retryable `ApplicationError` with that `type`. So does an error whose `response`
    is a gateway's `approval_denied`. If the function calls `job.pause()` and returns, the activity fails in
    the same way with `AssignmentPaused`.

    Args:
        client: A client with the worker's token: an `AsyncClient` for an `async def`, otherwise a `Client`.
        ttl: As for `Client.take`.
        http: As for `Client.take`.
        routing: As for `Client.take`.
        moved: As for `Client.take`.
    """
    options = {"ttl": ttl, "http": http, "routing": routing, "moved": Moves(moved).origins}

    def decorate(function: Function) -> Function:
        _check(function, client)
        if isinstance(client, AsyncClient):
            return _describe(_awaiting(function, client, **options), function)
        return _describe(_blocking(function, client, **options), function)

    return decorate


def _check(function: Function, client: object) -> None:
    name = function.__name__
    needed = AsyncClient if inspect.iscoroutinefunction(function) else Client
    if not isinstance(client, needed):
        raise ConfigurationError(f"{name} needs a ringfence.{needed.__name__}, not {type(client).__name__}")
    if hasattr(function, "__temporal_activity_definition"):
        raise ConfigurationError(f"{name} would run without its lease; put @assigned below @activity.defn")
    if next(iter(inspect.signature(function).parameters), None) in (None, "self", "cls"):
        raise ConfigurationError(f"{name} must be a function whose first parameter is the lease")


def _delivery_options() -> dict[str, Any]:
    info = activity.info()
    # If a duplicate gave up earlier, its retry would have a higher number and replace a healthy worker.
    timeout = info.start_to_close_timeout or info.schedule_to_close_timeout
    return {"attempt": info.attempt, "wait": timeout or 0}


def _awaiting(function: Function, client: AsyncClient, **options: Any) -> Function:
    async def run(job_id: str, /, *args: Any, **kwargs: Any) -> Any:
        async with AsyncExitStack() as stack:
            stack.enter_context(heartbeats_in_task())
            stack.enter_context(classified_job_errors())
            lease = None
            with classified_errors():
                takeover = client.take(job_id, **options, **_delivery_options())
                lease = await stack.enter_async_context(takeover)
            if not lease:
                return None

            result = None
            try:
                result = await function(lease, *args, **kwargs)
            except Exception as error:
                if not await _pause_for_approval(lease, error):
                    raise
            return _unless_paused(lease, result)

    return run


def _blocking(function: Function, client: Client, **options: Any) -> Function:
    def run(job_id: str, /, *args: Any, **kwargs: Any) -> Any:
        with heartbeats_in_thread(), classified_job_errors(), ExitStack() as stack:
            lease = None
            with classified_errors():
                lease = stack.enter_context(client.take(job_id, **options, **_delivery_options()))
            if not lease:
                return None

            result = None
            try:
                result = plain_result(function(lease, *args, **kwargs), "use `async def` and AsyncClient")
            except Exception as error:
                if not block(_pause_for_approval(lease, error)):
                    raise
            return _unless_paused(lease, result)

    return run


async def _pause_for_approval(lease: TakenLease | AsyncTakenLease, error: Exception) -> bool:
    return activity.info().activity_id.endswith(WAITS_SUFFIX) and await pause_if_pending(lease._state, error)


def _unless_paused(lease: TakenLease | AsyncTakenLease, result: Any) -> Any:
    with classified_errors():
        lease._state.raise_if_paused()
    return result


def _describe(wrapper: Function, function: Function) -> Function:
    """Give the wrapper the type hints by which Temporal decodes its arguments and its result."""
    hints = get_type_hints(function, include_extras=True)
    hints[next(iter(inspect.signature(function).parameters))] = str
    if result := hints.get("return"):
        hints["return"] = result | None
    functools.update_wrapper(wrapper, function).__annotations__ = hints
    return wrapper
