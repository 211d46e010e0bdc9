"""The public interface that all adapters share."""

from collections.abc import Collection, Coroutine, Iterable
from typing import Any, ClassVar, Generic, TypeVar, overload

from .._common.dual import block
from .._handles import AsyncTakenLease, TakenLease
from .._once.decorator import exception_classes
from ..errors import InvalidRequest
from ._checks.decisions import Roles
from ._common.calls import Dismiss, Ending, FailedCall, Framework, UnappliedCall
from ._execution.rule import Rule

L = TypeVar("L", TakenLease, AsyncTakenLease)


class BaseAgentJob(Generic[L]):
    _framework: ClassVar[Framework]

    def __init__(
        self,
        lease: L,
        *,
        reads: Collection[str] = (),
        delegates: Collection[str] = (),
        guarded: bool | Collection[str] = False,
        no_effect: type[BaseException] | tuple[type[BaseException], ...] = (),
        allow_unapplied: bool = True,
    ) -> None:
        """Take charge of a job, which only `finish` can then finish.

        Args:
            lease: The lease from `take`.
            reads: The names of the tools that do not write.
            delegates: The names of the tools that only run a sub-agent, whose tools this job wraps too.
            guarded: The names of the tools that write only through a guard, the gateway or a run-once
                function, or `True` for all. If any other tool fails before such a request, its outcome is
                unknown unless it raises `NoEffect`.
            no_effect: Exceptions that a tool raises only before it has had any effect. List LangGraph's
                `GraphInterrupt` or Pydantic AI's `ApprovalRequired` if each tool asks before it acts.
            allow_unapplied: Must be true. A job can finish without a call that was refused or denied, or that
                the model has given up.
        """
        if not allow_unapplied:
            raise InvalidRequest(
                "`allow_unapplied` cannot be false; remove it, and handle the calls that `finish` returns"
            )
        if any(isinstance(names, str) for names in (reads, delegates, guarded)):
            raise InvalidRequest("`reads`, `delegates` and `guarded` take a list of names, and not a string")
        self._is_blocking: bool = lease._state.blocking
        roles = Roles(reads, delegates, guarded, exception_classes(no_effect))
        self._rule: Rule = Rule(lease._state.held_job, roles, self._framework)

    def _has_ended(self, result: Any) -> bool:
        raise NotImplementedError

    def _bypassed(self, result: Any) -> Iterable[str]:
        """Return the tools that have a successful result without a receipt in this run."""
        raise NotImplementedError

    def _ending(self, result: Any) -> Ending:
        raise NotImplementedError

    @property
    def dismissed(self) -> list[FailedCall]:
        """The failed calls of all attempts that `finish` has dismissed."""
        return self._rule.dismissed

    @overload
    def finish(
        self: "BaseAgentJob[TakenLease]", result: object, *, dismiss: Dismiss | None = None
    ) -> list[UnappliedCall]: ...
    @overload
    def finish(
        self: "BaseAgentJob[AsyncTakenLease]", result: object, *, dismiss: Dismiss | None = None
    ) -> Coroutine[Any, Any, list[UnappliedCall]]: ...
    def finish(self, result: object, *, dismiss: Dismiss | None = None) -> Any:
        """Finish the job. Await this if the lease is from an `AsyncClient`.

        Args:
            result: The result of the framework's last run, which shows whether it only stopped for a person.
            dismiss: A function that returns whether the job can do without a call that blocks it. It can be
                `async`.

        Returns:
            Every call of the job that was not applied. Pass them on to a person.

        Raises:
            Unfinished: The run has not ended, or a call blocks the job.
            OutcomeUnknown: A write may have taken effect. It cannot be dismissed.
            StepError: A tool has run without the wrapper.
        """
        ending = self._ending(result) if self._has_ended(result) else None

        async def finish() -> list[UnappliedCall]:
            return await self._rule.finish(ending, dismiss, self._bypassed(result))

        return block(finish()) if self._is_blocking else finish()
