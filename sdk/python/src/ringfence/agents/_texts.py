"""The texts that a model reads. The TypeScript SDK has the same ones."""

import json
from collections.abc import Mapping, Sequence

from ._calls import ToolCall, shorten
from ._ledger import Record

MAX_WRITES = 200
MAX_FAILURES = 10
MAX_ARGUMENTS_BYTES = 24_000
"""The size that the arguments of all listed writes share."""

NO_RESULT = "This call has already succeeded, but its result was not stored. Do not repeat it."
REJECTED = "The write of this call was rejected. The tool returned: "
UNCONFIRMED = (
    "The write of this call may have taken effect. To find out, call the tool again with the same arguments."
)
SLOT_USED = "Not sent. This action can happen only once, and the call below has done it. Do not repeat it."
_WRITES = (
    "This job has already made the writes below, which this conversation has not seen. Do not repeat them; "
    "continue with what is still needed, including this call if it is."
)
_FAILURES = (
    "The calls below have failed or were interrupted. Repeat each one that is still needed with exactly the "
    "same arguments; then continue, including this call if it is a different action."
)


def describe(call: ToolCall) -> str:
    return f"{call.conversation}{call.tool} {call.arguments}"


def hold(writes: Sequence[Record], results: Mapping[str, str], failures: Sequence[Record]) -> str:
    lines = [_WRITES] if writes else []
    if (omitted := len(writes) - MAX_WRITES) > 0:
        lines.append(f"{omitted} earlier writes are not listed. Read the current state before you write.")

    listed = writes[-MAX_WRITES:]
    for write in listed:
        line = "- " + shorten(describe(write.call), MAX_ARGUMENTS_BYTES // len(listed))
        if not write.has_succeeded:
            line += " failed, and may have done part of its work"
        elif result := results.get(write.step):
            line += f" returned {json.dumps(result, ensure_ascii=False)}"
        lines.append(line)

    if failures:
        lines += [_FAILURES, *(f"* {describe(each.call)}" for each in failures)]
    return "Not sent. " + "\n".join(lines)


def blocked(unknown: Record, conversation: str) -> str:
    if not unknown.is_within(conversation):
        return "Not sent. The outcome of another agent's write is unknown. Try again later, or report this."
    return (
        "Not sent. The outcome of the call below is unknown, and this job cannot write until it is settled. "
        f"Repeat it with exactly the same arguments, which is safe.\n* {describe(unknown.call)}"
    )
