"""The texts that a model reads. The TypeScript SDK has the same ones."""

import json
from collections.abc import Mapping, Sequence

from ._calls import ToolCall, shorten
from ._ledger import Record, has_written

MAX_WRITES = 200
MAX_FAILURES = 10
MAX_ARGUMENTS_BYTES = 24_000
"""The size that the arguments of all listed writes share."""

NO_RESULT = "This call has already succeeded, but its result was not stored. Do not repeat it."
REJECTED = "The write of this call was rejected. The tool returned: "
UNCONFIRMED = (
    "The write of this call may have taken effect. To find out, call the tool again with the same arguments."
)
LOOKED_UP = "This call has succeeded, although the tool got no confirmation. Do not repeat it."
PENDING = (
    "Not written yet. This call awaits a person's approval. Report that and stop. When you are asked to "
    "continue, repeat it with exactly the same arguments."
)
DENIED = "Not written. This call was denied, and that is final. Do not repeat it or work around it."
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


def stale(resource: str, paths: Sequence[str]) -> str:
    if not paths:
        return (
            f"Not written (status 428). This conversation has not read {resource}, and a list does not "
            f"count. Read {resource} itself, and then decide again."
        )
    names = (path.partition("?")[0] + (" (with each earlier query)" if "?" in path else "") for path in paths)
    return (
        f"Not written (status 412). {resource} has changed since the read on which this call is based. "
        f"Read {' and '.join(sorted(set(names)))} again, and then redo your change if it is still needed."
    )


def reread(tools: Sequence[str]) -> str:
    return (
        "Not sent. What this conversation read in an earlier job may have changed. Repeat each of those "
        f"calls of {', '.join(tools)} with the same arguments, and then decide again."
    )


def incomplete(steps: str) -> str:
    return (
        f"This call is not complete, because these steps failed or did not run: {steps}. The tool returned: "
    )


def hold(writes: Sequence[Record], results: Mapping[str, str], failures: Sequence[Record]) -> str:
    lines = [_WRITES] if writes else []
    if (omitted := len(writes) - MAX_WRITES) > 0:
        lines.append(f"{omitted} earlier writes are not listed. Read the current state before you write.")

    listed = writes[-MAX_WRITES:]
    for write in listed:
        line = "- " + shorten(describe(write.call), MAX_ARGUMENTS_BYTES // len(listed))
        if write.parts and not write.has_succeeded:
            done = ", ".join(name for name, entry in write.parts.items() if has_written(entry))
            line += f" is half done: only these steps have written: {done}"
        elif not write.has_succeeded:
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
