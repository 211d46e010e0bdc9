"""The run-once decorator, which maps a function's arguments to an operation."""

import functools
import inspect
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import replace
from typing import Any, TypeVar, cast

from ._config import File
from ._dual import block
from ._execution import Execution, Options, Owner
from ._store import IntentStore
from ._time import Duration, millis, seconds
from ._types import Approval, Json, present
from .errors import InvalidRequest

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
        store: File | IntentStore,
        command: Callable[..., Any] | None = None,
        expected_version: Template | None = None,
        business_key: Template | None = None,
        idempotent: bool = False,
        ttl: Duration = 10,
        max_hold: Duration | None = None,
        stall: Duration | None = None,
        wait: Duration = 60,
        approval_wait: Duration | None = None,
        on_approval: Callable[[Approval], object] | None = None,
    ) -> Callable[[F], F]:
        """Make a function run at most once per `slot`, under a lease and after any required approval.

        Later calls return the first call's JSON result. If the function crashed or raised anything but
        `Failed`, they raise `OutcomeUnknown`, or with `idempotent`, run it again under the same key.
        A template is a format string over the arguments, or a function that receives them by name.
        """
        intents = store if isinstance(store, IntentStore) else IntentStore(store)
        lease_fields = millis(ttl=ttl, max_hold=max_hold, stall=stall)
        options = Options(
            intents, lease_fields, seconds("wait", wait), approval_wait, on_approval, idempotent
        )

        def decorate(function: F) -> F:
            if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
                raise InvalidRequest("a generator cannot run once; return a list instead")
            signature, blocking = inspect.signature(function), not inspect.iscoroutinefunction(function)

            async def call(*args: Any, **kwargs: Any) -> Any:
                bound = signature.bind(*args, **kwargs)
                bound.apply_defaults()
                named = bound.arguments
                if not (name := _fill(slot, named)):
                    raise InvalidRequest(
                        "slot is empty; name the intended effect, for example by its order ID"
                    )
                claim = present(
                    resource=_fill(resource, named),
                    action=action,
                    expected_version=_fill(expected_version, named),
                    business_key=_fill(business_key, named),
                )
                claim["command"] = (
                    command(**named) if command else {k: v for k, v in named.items() if k != "self"}
                )
                owner = self._owner()
                owner = replace(owner, session=replace(owner.session, blocking=blocking))
                work = functools.partial(function, *args, **kwargs)
                return await Execution(owner, options, f"{action}/{name}", claim, work).result()

            def call_blocking(*args: Any, **kwargs: Any) -> Any:
                return block(call(*args, **kwargs))

            return cast(F, functools.wraps(function)(call_blocking if blocking else call))

        return decorate


def _fill(template: Template | None, arguments: Json) -> str | None:
    if not isinstance(template, str):
        return template(**arguments) if template else None
    # "None" as a slot or business key would make unrelated calls duplicates of each other.
    usable = {name: value for name, value in arguments.items() if value is not None}
    try:
        return template.format_map(usable)
    except (LookupError, AttributeError, ValueError) as error:
        message = f"failed to fill in {template!r}: {error!r}; the arguments that are set are {list(usable)}"
        raise InvalidRequest(message) from None
