"""The history of a job, as data and as text."""

from dataclasses import dataclass, fields
from typing import Literal

import httpx

from .._common.text import quoted
from .records import JobRecord

MAX_EXCERPT_CHARS = 200
_OUTCOMES = {
    "done": "done",
    "not_done": "not done",
    "unknown": "unknown; it may have taken effect, so check before you repeat it",
    "failed": "failed, and may have done part of its work",
    "lost": "lost in a database restore",
}
_INCOMPLETE = "The job may have made other writes that were not recorded. Check before you repeat any."


@dataclass(frozen=True)
class HistoryWrite:
    """One write of a job.

    Attributes:
        number: The position in the history, starting at 1.
        name: The name of the step, or the `name` of the adapter that sent the write.
        target: The method and the URL without its query, or the action of a run-once function.
        resource: The resource of a gateway request or a run-once call.
        operation: The ID of the operation of a gateway request or a run-once call.
        key: The idempotency key.
        attempt: The attempt that last sent the write.
        outcome: Whether the write took effect. `failed` is an SSH command or MCP tool that may have done part
            of its work, and `lost` is a write that a restore of the service's database has removed.
        status: The HTTP status that decided the outcome.
        undone_by: The number of the write that has undone this one.
        response: The stored response, for the last 200 writes that are done, if the target still has it.
    """

    number: int
    name: str | None
    target: str
    resource: str | None
    operation: str | None
    key: str
    attempt: int
    outcome: Literal["done", "not_done", "unknown", "failed", "lost"]
    status: int | None
    undone_by: int | None
    response: httpx.Response | None


@dataclass(frozen=True)
class History:
    """The writes of a job so far. `str()` returns its `text`.

    Attributes:
        writes: The writes, oldest first.
        may_be_incomplete: Whether writes can be missing, because a command has worked on the job or the
            cluster was restored.
    """

    writes: list[HistoryWrite]
    may_be_incomplete: bool

    @property
    def text(self) -> str:
        """The history for a prompt, with one line for each write and the start of its response."""
        heading = "Writes of this job so far:" if self.writes else "This job has no recorded writes."
        caveats = [_INCOMPLETE] if self.may_be_incomplete else []
        return "\n".join([heading, *map(_describe, self.writes), *caveats])

    def __str__(self) -> str:
        return self.text


def history_of(job: JobRecord, responses: dict[int, httpx.Response]) -> History:
    writes = []
    for entry in job.history:
        if entry.target:
            values = {**vars(entry), "response": responses.get(entry.number)}
            writes.append(HistoryWrite(*(values[field.name] for field in fields(HistoryWrite))))
    return History(writes, job.may_be_incomplete)


def _describe(write: HistoryWrite) -> str:
    name = f"{quoted(write.name)} " if write.name else ""
    resource = f" on {write.resource}" if write.resource else ""
    outcome = _OUTCOMES[write.outcome]
    if write.undone_by:
        outcome = f"done, and then undone by write {write.undone_by}"
    if write.response and write.response.text:
        outcome += f"; response: {quoted(write.response.text[:MAX_EXCERPT_CHARS])}"
    return f"{write.number}. {name}{write.target}{resource} (attempt {write.attempt}): {outcome}"
