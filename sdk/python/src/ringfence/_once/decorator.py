"""The run-once decorator, which maps a function's arguments to an operation."""

import asyncio
import functools
import inspect
import string
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection
from contextlib import nullcontext, suppress
from dataclasses import replace
from enum import Enum
from typing import Any, TypeVar, cast

from .._common.dual import block
from .._common.io import plain_result
from .._common.time import Duration, millis, seconds
from .._common.types import Approval, Json, present
from .._job.takeover import current_takeover
from .._lease.invocation_context import refuse_in_invocation
from .._lease.step_context import refuse_unnamed, step_of, unnamed
from .._values.hints import is_record
from .._values.signature import Signature
from ..errors import InvalidRequest, NoEffect
from .callers import LOCAL_CALLS
from .execution import Execution, Owner
from .instances import bind, note_change
from .intent import Intent, Options

F = TypeVar("F", bound=Callable[..., Any])
Template = str | Callable[..., str | None]


class RunsOnce(ABC):
    @abstractmethod
    def _owner(self) -> Owner: ...

    def once(
        self,
        resource: Template,
        action: str,
        *,
        slot: Template,
        command: Callable[..., Any] | None = None,
        expected_version: Template | None = None,
        business_key: Template | None = None,
        idempotent: bool = False,
        no_effect: type[BaseException] | tuple[type[BaseException], ...] | None = None,
        accept: Collection[int] = (),
        ttl: Duration = 10,
        max_hold: Duration | None = None,
        stall: Duration | None = None,
        wait: Duration = 60,
        approval_wait: Duration | None = None,
        on_approval: Callable[[Approval], object] | None = None,
    ) -> Callable[[F], F]:
        """Make a function take effect at most once per `slot`, under a lease and after any required approval.

        Later calls return the first call's result, as the type that the function is annotated to return.
        The function can be `async`, and keeps its signature. A template is a format string over the
        arguments, or a function that receives all of them by name. Fill it with strings, integers, UUIDs,
        dates or enums, whose text is the same in every process. A format string rejects a field that is
        `None` or empty. `Client.once` creates a run for each execution, while `Run.once` and `Lease.once` use
        the run or lease that you already have.

        Arguments and results can be JSON values, dataclasses, pydantic models, `Decimal`, dates and times,
        `UUID`, `Enum`, bytes, paths, and containers of these. In the command, a pydantic secret appears only
        as a digest. The first call also returns the result as rebuilt from its record, so a `datetime` keeps
        its UTC offset but not the name of its time zone. If a result is too large or of an undeclared
        class, the first call still returns it, and later calls raise `Gone`.

        For a method, the command also holds a digest of `self`, so that two instances never share a result.
        That needs a value, such as a dataclass. For any other instance, pass `command`, or read the instance
        in `resource` or `slot`, as `{self.region}` does.

        A function that receives a framework's context, such as `RunContext`, `RunnableConfig` or a bound
        Celery task, needs `command`. Only you know which parts of it, such as the user, determine the effect.

        If a call stops before the function begins, the next call runs it with the same approval. Other
        arguments are rejected while an approval is pending, or while a call waits for its lease. A command
        that was denied or canceled never runs in its slot. A call inside another run-once function that holds
        the same resource raises `Conflict` instead of waiting for it.

        In a job, a call is the one write of a step, or follows `resume()`.

        Args:
            resource: A template for the resource to lease.
            action: The action on the resource.
            slot: A template that names one intended effect of this action, such as an order ID. It must be
                the same after a restart.
            command: A function that receives all arguments by name, and returns what identifies the effect
                and what approvers see. For an approved write, it must equal the target's command.
                Default: the arguments and a digest of `self`.
            expected_version: A template for the version that the write is based on.
            business_key: A template for an ID that deduplicates across principals and slots.
            idempotent: Whether the target deduplicates by the attempt's key, so that an unknown outcome
                can be retried.
            no_effect: Exceptions that the function raises only before it has had any effect. They leave the
                slot open, as `NoEffect` always does. Any other makes the outcome unknown, even `ModelRetry`
                or LangGraph's `GraphInterrupt`.
            accept: In a job, the statuses of a rejected write after which the function may return as usual,
                such as 412 for an object that exists. After any other, the call raises `WriteRejected`.
            ttl: The lease's time to live. Also the time after which a queued operation that holds
                `business_key` counts as abandoned.
            max_hold: The longest time for which the lease is renewed. Default: no limit.
            stall: The time without progress after which the lease ends. Default: no limit.
            wait: The time to wait for the lease or for another executor, and to retry reporting a result.
            approval_wait: The time to wait for a decision. Default: until the approval expires.
            on_approval: A function that receives the pending approval. Default: log a warning.

        Raises:
            InvalidRequest: An option or the return annotation is unusable. A call raises it if an argument
                has no faithful JSON form.
            OutcomeUnknown: From a call, if an earlier one died or raised an undeclared exception.
            Conflict: From a call, if the slot was used with other arguments, or was denied or canceled.
            ApprovalPending: From a call, after `approval_wait`. A later call continues with that approval.
            Failed: From a call, if the function raised `Failed` in this or an earlier one.
            Gone: From a call, if the effect has happened but its result cannot be replayed.
        """
        listed = () if no_effect is None else exception_classes(no_effect)
        options = Options(
            lease_fields=millis(ttl=seconds("ttl", ttl), max_hold=max_hold, stall=stall),
            wait_s=seconds("wait", wait),
            approval_wait=None if approval_wait is None else seconds("approval_wait", approval_wait),
            on_approval=on_approval,
            idempotent=idempotent,
            accept=_statuses(accept),
            no_effect=(NoEffect, *listed),
        )

        # A template that reads the instance already tells instances apart.
        names_instance = any(isinstance(each, str) and "{self." in each for each in (resource, slot))

        def decorate(function: F) -> F:
            signature = Signature(function, _local_classes())

            async def call(*args: Any, **kwargs: Any) -> Any:
                named = signature.arguments(args, kwargs)
                template = _called(slot, named)
                if not (name := _fill(template, named, _portable)):
                    raise InvalidRequest(
                        "slot is empty; name the intended effect, for example by its order ID"
                    )
                request = present(
                    resource=_fill(resource, named),
                    action=action,
                    expected_version=_fill(expected_version, named),
                    business_key=_fill(business_key, named),
                )
                if "resource" not in request:
                    raise InvalidRequest("resource is empty; name the resource that the function changes")
                stored_slot = _fill(template, named)
                if not command:
                    signature.check_no_context(named)
                if names_instance and not command:
                    named.pop("self", None)
                request["command"] = signature.command(named, command)
                work = functools.partial(function, *args, **kwargs)
                intent = Intent(options, name, request, work, signature.result_hint(), stored_slot)
                owner = _in_takeover(self._owner(), request["resource"])
                owner = replace(owner, session=replace(owner.session, blocking=not signature.is_async))
                if command or not (receiver := signature.receiver(named)).objects:
                    return await _execute(owner, intent)
                try:
                    return await _execute(owner, bind(owner.session, intent, receiver))
                finally:
                    # Another thread may be changing the instance, which must not hide the result.
                    with suppress(RuntimeError):
                        note_change(receiver, signature.receiver(named))

            def call_blocking(*args: Any, **kwargs: Any) -> Any:
                return block(call(*args, **kwargs))

            return cast(F, functools.wraps(function)(call if signature.is_async else call_blocking))

        return decorate


async def _execute(owner: Owner, intent: Intent) -> Any:
    refuse_in_invocation("a run-once function", "call it before or afterwards")
    step, job = step_of(owner.run), owner.run and owner.run.job
    if job and not (step or job.is_resumed):
        refuse_unnamed(owner.run, unnamed("this run-once function was not called"))
    with LOCAL_CALLS.track(intent), step.run_once_call(intent.name) if step else nullcontext():
        return await Execution(owner, intent).result()


def _in_takeover(owner: Owner, resource: str) -> Owner:
    """Prefer the run of a taken job, which has the same principal, and so slots, on every worker."""
    taken = current_takeover()
    if owner.run or not (taken and taken.run.creator.credential.is_same(owner.session.credential)):
        return owner
    taken.grant()
    return Owner(owner.session, taken.run, taken if taken.covers(resource) else None)


def exception_classes(given: Any) -> tuple[type[BaseException], ...]:
    classes = tuple(given) if isinstance(given, tuple | list) else (given,)
    if not all(isinstance(each, type) and issubclass(each, BaseException) for each in classes):
        raise InvalidRequest(f"no_effect must be an exception class or a tuple of them, not {given!r}")
    return classes


def _statuses(given: Any) -> frozenset[int]:
    if not (
        isinstance(given, Collection) and all(isinstance(each, int) and 400 <= each < 500 for each in given)
    ):
        raise InvalidRequest(f"accept must list statuses from 400 to 499, such as [412], not {given!r}")
    return frozenset(given)


def _local_classes() -> Json:
    """Return the classes that are local to the code that applies the decorator, for string annotations."""
    frame = inspect.currentframe()
    caller = frame and frame.f_back and frame.f_back.f_back
    if not caller or caller.f_locals is caller.f_globals:
        return {}
    return {name: value for name, value in caller.f_locals.items() if isinstance(value, type)}


class _Formatter(string.Formatter):
    def __init__(self, check: Callable[[Any], Any]) -> None:
        self._check = check

    def convert_field(self, value: Any, conversion: str | None) -> Any:
        value = self._check(value)
        # Unrelated calls that lack an ID would share one name.
        if f"{value}" == "" or (isinstance(value, bytes) and not value):
            raise ValueError("a value is empty; if that is intended, compose the text in a function")
        return super().convert_field(value, conversion)


def _stable(value: Any) -> Any:
    """Reject a value whose text would join unrelated calls, or differ in the next process."""
    if value is None:
        raise ValueError("a value is None")
    if inspect.iscoroutine(value) or asyncio.isfuture(value):
        raise ValueError("a value was not awaited")
    kind: Any = type(value)
    is_address = kind.__repr__ is object.__repr__ and kind.__str__ is object.__str__
    if isinstance(value, set | frozenset) or (is_address and kind.__format__ is object.__format__):
        raise ValueError(
            f"the text of a {kind.__qualname__} differs between processes, so use one of its IDs"
        )
    return value


def _portable(value: Any) -> Any:
    """Like `_stable`, and also for other versions of Python, of a library or of a class."""
    if isinstance(value, Enum):
        return _portable(value.value)
    if isinstance(value, list | tuple | dict) or is_record(type(value)):
        raise ValueError(
            f"the text of a {type(value).__qualname__} can change, so use one of its IDs; to keep the name "
            "of an imported slot, convert it with `str` in a function"
        )
    return _stable(value)


def _called(template: Template, arguments: Json) -> Template:
    """Return a template that can be filled in twice without a second call of the program's function."""
    if isinstance(template, str):
        return template
    value = template(**arguments)
    return functools.wraps(template)(lambda **_: value)


def _fill(template: Template | None, arguments: Json, check: Callable[[Any], Any] = _stable) -> str | None:
    if template is None:
        return None
    advice = "a template of a run-once function cannot be `async`"
    filled = None if isinstance(template, str) else plain_result(template(**arguments), advice)
    try:
        if isinstance(template, str):
            return _Formatter(check).vformat(template, (), arguments)
        return None if filled is None else f"{check(filled)}"
    except (LookupError, AttributeError, TypeError, ValueError) as error:
        message = f"failed to fill in {template!r}: {error!r}; the arguments are {list(arguments)}"
        raise InvalidRequest(message) from None
