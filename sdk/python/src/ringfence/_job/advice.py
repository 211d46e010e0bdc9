"""The advice and the warnings that a worker gives about its job."""

import shlex
from collections.abc import Iterator

from ..errors import Error
from .records import Entry, JobRecord, Update


def resolve_command(job: str, step: str, outcome: str) -> str:
    return f"`ringfence job resolve {shlex.join([job, step])} {outcome} --evidence TEXT`"


def stale_advice(job: str, update: Update) -> str | None:
    """Return the way forward after a step's write was rejected as stale."""
    if update.blocked_by:
        return (
            f"The write may be based on a stale result of {', '.join(map(repr, update.blocked_by))}, which a "
            "retry replays. If such a step is safe to run again, declare it with `rerunnable=True`, or run "
            + resolve_command(job, update.blocked_by[0], "--again")
        )
    if update.reset:
        return f"The write was stale; retry the job, which runs {', '.join(map(repr, update.reset))} again"
    return None


def add_advice(error: BaseException, advice: str) -> None:
    if isinstance(error, Error):
        error.args = (f"{error}. {advice}",)
    else:
        # Python 3.10 lacks `add_note`.
        vars(error).setdefault("__notes__", []).append(advice)


def finish_warnings(job: JobRecord, attempt: int) -> Iterator[str]:
    if job.may_be_incomplete:
        yield "the history may lack writes, as after a restore of the cluster; check the services' data"
    for entry in _still_lost(job.history):
        yield f"the step {entry.name!r} was lost in a restore and not redone; check the service's data"
    for entry in job.history:
        is_in_effect = entry.outcome == "done" and not (entry.undoes or entry.undone_by)
        if is_in_effect and entry.called_in not in (None, attempt) and not (entry.resolution or entry.tool):
            yield (
                f"the step {entry.name!r}, which this attempt did not call, is still in effect; if it "
                "reverses another step, pass that one's name as `undoes`. If it is a fallback for a stale, "
                "throttled or unapproved step, both may have taken effect, so check the data"
            )


def _still_lost(history: list[Entry]) -> Iterator[Entry]:
    """Yield the lost writes, unless their step has written since, or what they undid was lost too."""
    # A redo writes in a step's first lost entry, so the numbers alone do not give the order of the writes.
    rewritten = set()
    for entry in sorted(history, key=lambda each: (each.attempt, each.number), reverse=True):
        if entry.outcome == "done":
            rewritten.add(entry.name)
        if entry.outcome != "lost" or entry.name in rewritten or entry.resolution:
            continue

        # An original that was sent after its undoing has been lost and redone.
        original = history[entry.undoes - 1] if entry.undoes else None
        if not (original and (original.outcome == "lost" or original.attempt > entry.attempt)):
            yield entry
