"""Defines a task, and cancels its job when Celery gives up on it."""

import functools
import inspect
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Concatenate, ParamSpec, TypeVar, cast

from celery import Celery, Task, signals
from celery.exceptions import Reject, SoftTimeLimitExceeded, TimeLimitExceeded

from .._client import Client
from .._common.time import Duration, seconds
from .._handles import TakenLease
from .._job.approval_waits import is_denial
from .._job.moves import Moves
from ..errors import AssignmentError, AssignmentPaused, ConfigurationError, StepError, WriteLost
from ._delivery import Delivery, is_held_error

P = ParamSpec("P")
T = TypeVar("T")

DEFAULT_VISIBILITY_TIMEOUT_S = 3600
# A job expires after 600 s by default, and Celery looks for abandoned messages every 100 s.
MAX_VISIBILITY_TIMEOUT_S = 300


def assigned_task(
    app: Celery,
    client: Client,
    *,
    ttl: Duration = 10,
    http: Any = None,
    routing: Sequence[str] | None = None,
    moved: Mapping[str, str] | None = None,
    wait_for_approval: bool = False,
    **options: Any,
) -> "Callable[[Callable[Concatenate[TakenLease, P], T]], Task[Concatenate[str, P], T | None]]":
    """Define a task like `app.task`. Callers pass a job's ID first, and the function gets the job.

    The message is acknowledged late, so the job survives its worker. It returns to the queue, without
    counting as a retry, if the lease is lost, the cluster is unavailable or another worker is still renewing.
    A message with more retries than that worker's replaces it at once.
    The job is canceled if the task is revoked, or fails with no retry left, unless its ID is outdated. A job
    that has reached its `max_attempts` is not canceled, and fails its next delivery with `AssignmentPaused`.

    A finished job does not run again. Its task keeps its stored result, and returns `None` if it has none.
    Only the delivery that finishes the job continues a chain, calls links or counts towards a chord. If its
    worker dies just before that, the next delivery fails with `AssignmentFinished`, which runs the error
    handlers. Without stored results, a mere duplicate of the message does so too.

    `ApprovalDenied`, `AssignmentExpired`, `AssignmentCanceled`, `ForeignAssignment`, `StepError` and
    `WriteLost` fail the task, whatever `autoretry_for` lists. So does an error whose `response` is a
    gateway's `approval_denied`, and `AssignmentPaused` once the function has called `job.pause()` and
    returned, which stops a chain but does not cancel the job.

    Args:
        app: The application. With Redis, its `visibility_timeout` must be at most 300 s. Otherwise, starting
            a worker or using the task raises `ConfigurationError`.
        client: A client with the worker's token.
        ttl: As for `Client.take`. Also the delay of a message that returns to the queue.
        http: As for `Client.take`.
        routing: As for `Client.take`.
        moved: As for `Client.take`.
        wait_for_approval: Whether to wait for an approver in the queue, and then run again. The job pauses if
            the function raises `ApprovalPending` or `Unfinished` with `approvals`, or an error whose
            `response` is a gateway's `approval_pending`. The function can also pause with approvals itself.
            A delayed message checks the job at least every 15 s, which counts as no retry.
        options: The options of `app.task`, except `bind`. The task is `celery.current_task`.
    """
    if not isinstance(client, Client):
        raise ConfigurationError(f"a Celery task needs a ringfence.Client, not {type(client).__name__}")
    if options.get("bind"):
        raise ConfigurationError("assigned_task does not support bind; use celery.current_task")
    base: Any = options.get("base") or app.Task
    final_errors = options.get("dont_autoretry_for", getattr(base, "dont_autoretry_for", ()))
    options = {
        "acks_late": True,
        "reject_on_worker_lost": True,
        "shared": False,
        **options,
        "base": type(base.__name__, (AssignedTask, base), {}),
        "dont_autoretry_for": (*final_errors, AssignmentError, Reject, StepError, WriteLost),
        "ringfence_client": client,
        "ringfence_ttl_s": seconds("ttl", ttl),
        # Options become class attributes, so a function would turn into a method.
        "ringfence_http": staticmethod(http) if callable(http) else http,
        "ringfence_routing": routing,
        "ringfence_moved": Moves(moved).origins,
        "ringfence_waits": wait_for_approval,
    }

    def define(function: Callable[..., Any]) -> Any:
        if inspect.iscoroutinefunction(function):
            raise ConfigurationError(f"Celery cannot await {function.__name__}; define it without async")

        @functools.wraps(function)
        def run(job_id: str, /, *args: Any, **kwargs: Any) -> Any:
            try:
                return task.delivery_of(job_id).run(lambda lease: function(lease, *args, **kwargs))
            except Exception as error:
                if is_denial(error):
                    task.request.ringfence_denial = error
                raise

        # Celery checks a call against this before it sends the message.
        cast(Any, run).__signature__ = inspect.signature(function)
        task: Any = app.task(**options)(run)
        return task

    return define


class AssignedTask:
    """A mixin for the application's task class."""

    ringfence_client: Client
    ringfence_ttl_s: float
    ringfence_http: Any
    ringfence_routing: Sequence[str] | None
    ringfence_moved: Mapping[str, str]
    ringfence_waits: bool

    @classmethod
    def on_bound(cls, app: Celery) -> None:
        _check_visibility_timeout(app.conf)
        cast(Any, super()).on_bound(app)

    def retry(self: Any, *args: Any, **options: Any) -> Any:
        """A gateway's denial has no class for `dont_autoretry_for`. The function itself can still retry."""
        error = options.get("exc")
        if isinstance(error, Exception) and error is self.request.get("ringfence_denial"):
            raise error
        return cast(Any, super()).retry(*args, **options)

    def delivery_of(self, job_id: str) -> Delivery:
        return Delivery(
            self,
            self.ringfence_client,
            job_id,
            self.ringfence_ttl_s,
            self.ringfence_http,
            self.ringfence_routing,
            self.ringfence_moved,
            self.ringfence_waits,
        )


def _check_visibility_timeout(conf: Any) -> None:
    """Reject the setting instead of changing it, because it also redelivers the application's other tasks."""
    urls = conf.broker_read_url or ""
    transport = conf.broker_transport or (urls if isinstance(urls, str) else urls[0])
    timeout_s = conf.broker_transport_options.get("visibility_timeout") or DEFAULT_VISIBILITY_TIMEOUT_S
    if str(transport).startswith(("redis", "sentinel")) and timeout_s > MAX_VISIBILITY_TIMEOUT_S:
        raise ConfigurationError(
            f"Redis redelivers a dead worker's job after {timeout_s} s, when the job may have expired;"
            f" set visibility_timeout in broker_transport_options to at most {MAX_VISIBILITY_TIMEOUT_S}"
        )


# Unlike the task's `on_failure`, these also run if the worker's main process decides the outcome.
@signals.task_failure.connect
def _cancel_failed(sender: object, args: Sequence[Any], exception: BaseException, **_: Any) -> None:
    if isinstance(sender, AssignedTask) and args and not isinstance(exception, AssignmentPaused):
        delivery = sender.delivery_of(args[0])
        job = delivery.follow_continuation()
        # The time has run out in a check of a waiting job, which a person can still continue.
        is_timeout = isinstance(exception, SoftTimeLimitExceeded | TimeLimitExceeded)
        if is_timeout and job and (job.get("is_paused") or job.get("is_ready")):
            return
        # An eager call cannot return to the queue, so it fails if its wait for another worker times out.
        if not (is_held_error(exception) and delivery.has_worker()):
            delivery.cancel()


@signals.task_revoked.connect
def _cancel_revoked(sender: object, request: Any, terminated: bool, **_: Any) -> None:
    if isinstance(sender, AssignedTask) and request.args:
        delivery = sender.delivery_of(request.args[0])
        delivery.follow_continuation()
        # Only `terminate` stops a job that has started, even if a duplicate of its message is revoked.
        if terminated or not delivery.has_worker():
            delivery.cancel()
