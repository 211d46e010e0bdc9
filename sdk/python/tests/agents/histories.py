"""Builds the records of the shared vectors, in which a call's arguments are a short name."""

from collections.abc import Sequence

from ringfence._common.types import Json
from ringfence._job.records import Entry
from ringfence.agents._common.calls import Call, digest_of
from ringfence.agents._history.ledger import Ledger


def ledger_of(case: Json, job: str = "job") -> Ledger:
    history = []
    for number, entry in enumerate(case["history"], 1):
        tool = entry["tool"] | {"arguments": f'"{entry["name"]}"'}
        fields = {"tool": tool, "arguments": digest_of([tool["name"], entry["arguments"]])}
        history.append(Entry.parse({"number": number, "order": number, "key": ""} | entry | fields))
    return Ledger(job, case["attempt"], history)


def call_of(
    arguments: str,
    id: str = "new#0",
    tool: str = "save",
    conversation: str = "",
    receipts: Sequence[str] = (),
) -> Call:
    reply, _, position = id.partition("#")
    return Call(tool, arguments, reply, int(position), receipts, conversation)
