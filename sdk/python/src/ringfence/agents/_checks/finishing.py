"""Decides whether a job may finish, and which calls it has not applied. This module does no I/O."""

from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import astuple, replace
from itertools import compress

from .._common.calls import Ending, FailedCall, State, ToolCall, UnappliedCall, Unfinished
from .._history.ledger import Ledger, Record
from .._history.table import Row, awaited_approvals, blocks
from .conflicts import Conflicts
from .decisions import AttemptState

SubjectsOf = Callable[[Record], Awaitable[set[str]]]
_AWAITS_APPROVAL = (
    ", and one awaits approval; call `lease.pause()`, and after the decision assign the job again "
    "and have the agent repeat that call"
)


class Finishing:
    """The end of one attempt. `rows` are the calls in the history that were not applied."""

    def __init__(self, state: AttemptState, conflicts: Conflicts) -> None:
        self._state, self._conflicts = state, conflicts

    def check(
        self,
        ledger: Ledger,
        rows: Sequence[Row],
        ending: Ending,
        dismiss: Callable[[FailedCall], bool] | None,
    ) -> list[FailedCall]:
        """Raise `Unfinished` unless `dismiss` accepts every call that blocks the job, and return those."""
        # Only a reply shows that a model was told, and a run can also end with a tool's result.
        told = self._state.told | self._conflicts.reread
        answered = told.difference(ending.unanswered).union(ending.answered)

        blocking = [each for each in rows if self._blocks(each, ledger, answered)]
        failed = [each.record.failed_call(each.state) for each in blocking]
        waiting = (FailedCall(*astuple(each.summary)) for each in self._state.waiting.values())
        failed += [each for each in waiting if each not in failed]

        is_kept = [not (dismiss and dismiss(call)) for call in failed]
        if any(is_kept):
            raise self._unfinished(list(compress(failed, is_kept)), list(compress(blocking, is_kept)))
        return failed

    def _blocks(self, row: Row, ledger: Ledger, answered: Collection[str]) -> bool:
        # A gateway checks no positions, so its admission of a later write does not show such a read.
        return self._conflicts.awaits_read(row.record) or blocks(row, ledger, answered)

    def _unfinished(self, calls: list[FailedCall], rows: list[Row]) -> Unfinished:
        approvals = awaited_approvals(rows) if len(rows) == len(calls) else []
        advice = (
            ", which await approval; call `lease.pause()` with `approvals=error.approvals`, and continue the "
            "job when it is ready"
        )
        problem = f"the job has failed calls of {', '.join(sorted({call.tool for call in calls}))}"
        error = Unfinished(problem + (advice if approvals else self._advice(calls, rows)))
        error.calls, error.approvals = calls, approvals
        return error

    def _advice(self, calls: list[FailedCall], rows: list[Row]) -> str:
        if all(call.approval == "pending" for call in calls):
            return _AWAITS_APPROVAL
        if half_done := next((each for each in rows if each.state == "half_done"), None):
            return (
                f", and {half_done.record.step!r} is half done; retry the job. If no retry completes that "
                "call, check its target and run `ringfence job resolve`, or accept it in `dismiss`"
            )
        return (
            "; retry the job, and ask a stored conversation to continue, so that the model is told about them"
        )

    async def unapplied(
        self, ledger: Ledger, rows: Sequence[Row], subjects_of: SubjectsOf
    ) -> list[UnappliedCall]:
        writes = [each for each in ledger.writes("") if rows and each.order > rows[0].record.order]
        subjects = {each: await subjects_of(each) for each in writes}

        calls = []
        for row in rows:
            record = row.record
            later = (
                each.call for each in writes if each.order > record.order and subjects[each] & record.subjects
            )
            call = _as_unapplied(record.call, row.state)
            calls.append(
                replace(call, status=record.failure.status, later_writes=tuple(later), reason=row.reason)
            )
        calls += [_as_unapplied(each.call) for each in ledger.records if each.has_found_slot_used]

        # A held call with the arguments of a recorded one is that call, and shares its state.
        recorded = {each.entry.arguments for each in ledger.records}
        others = {digest: _as_unapplied(each) for digest, each in self._state.held.items()}
        others |= {
            each.digest: _as_unapplied(each.summary, "failed") for each in self._state.waiting.values()
        }
        return calls + [each for digest, each in others.items() if digest not in recorded]


def _as_unapplied(call: ToolCall, state: State = "held") -> UnappliedCall:
    return UnappliedCall(call.tool, call.arguments, call.conversation, state)
