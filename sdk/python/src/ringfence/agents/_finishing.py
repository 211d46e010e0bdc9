"""The results of `finish`: the error for the calls that block it, or the calls that were not applied."""

from collections.abc import Iterable, Sequence
from dataclasses import replace

from .._transport.session import Session
from ._calls import FailedCall, State, ToolCall, UnappliedCall, Unfinished
from ._ledger import Ledger
from ._steps import Steps
from ._table import Row, awaited_approvals


def failed_call(row: Row, ledger: Ledger) -> FailedCall:
    """Without `allow_unapplied`, only a denial changes what a program may dismiss."""
    if ledger.allows_unapplied or row.state == "denied":
        return row.failed_call
    call = row.record.failed_call
    return replace(call, approval="pending") if row.state == "pending" else call


def unfinished(calls: list[FailedCall], rows: Sequence[Row], ledger: Ledger) -> Unfinished:
    """`rows` are those of the calls that are in the history."""
    approvals = awaited_approvals(rows) if len(rows) == len(calls) else []
    problem = f"the job has failed calls of {', '.join(sorted({call.tool for call in calls}))}"
    error = Unfinished(problem + _advice(calls, rows, ledger, approvals))
    error.calls, error.approvals = calls, approvals
    return error


def _advice(calls: list[FailedCall], rows: Sequence[Row], ledger: Ledger, approvals: list[str]) -> str:
    if approvals:
        return (
            ", which await approval; call `lease.pause()` with `approvals=error.approvals`, and continue the "
            "job when it is ready"
        )
    is_pending = [call.approval == "pending" for call in calls]
    if all(is_pending) or (any(is_pending) and not ledger.allows_unapplied):
        return (
            ", and one awaits approval; call `lease.pause()`, and after the decision assign the job again "
            "and have the agent repeat that call"
        )

    if not ledger.allows_unapplied:
        return (
            "; have the agent read again and redo a change that was stale, and repeat any other call with "
            "the same arguments, or pass `dismiss=ringfence.agents.is_refusal` if the job can do without the "
            "calls that were definitely refused. With `allow_unapplied=True`, a retry can give a call up"
        )
    if half_done := next((each for each in rows if each.state == "half_done"), None):
        return (
            f", and {half_done.record.step!r} is half done; retry the job. If no retry completes that call, "
            "check its target and run `ringfence job resolve`, or accept it in `dismiss`"
        )
    return "; retry the job, and ask a stored conversation to continue, so that the model is told about them"


async def unapplied_calls(
    session: Session, steps: Steps, ledger: Ledger, rows: Sequence[Row]
) -> list[ToolCall]:
    writes = [each for each in ledger.writes("") if rows and each.order > rows[0].record.order]
    subjects = {each: await steps.subjects_of(session, each) for each in writes}

    calls: list[ToolCall] = []
    for row in rows:
        record = row.record
        later = (each for each in writes if each.order > record.order and subjects[each] & record.subjects)
        call = unapplied(record.call, row.state)
        calls.append(
            replace(call, status=record.failure.status, later_writes=tuple(each.call for each in later))
        )
    return calls


def unapplied(call: ToolCall, state: State = "held") -> UnappliedCall:
    return UnappliedCall(call.tool, call.arguments, call.conversation, state)


def as_held(calls: Iterable[ToolCall]) -> list[UnappliedCall]:
    return [each if isinstance(each, UnappliedCall) else unapplied(each) for each in calls]
