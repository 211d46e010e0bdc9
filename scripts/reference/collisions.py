"""The collision table, from the rows that the tests in tests/e2e/gateway/collisions declare and check."""

import inspect
from types import ModuleType

from gateway.collisions.rows import NOT_PROTECTED, Case, modules

from .markdown import table

INTRODUCTION = """\
# Collisions

These tables show what happens when an agent runs an everyday command after another writer has changed the
same object. Each row is a test that runs the real client and then inspects the upstream. A command
without a row has not been tested. [Lost updates](../concepts/lost-updates.md) explains the check.

| Column | Agent | Other writer |
| --- | --- | --- |
| Direct | Without ringfence | Without ringfence |
| Another run | Through the gateway | Another run, through the gateway |
| Outside writer | Through the gateway | Without ringfence, such as a person or a CI job |
| No conflict | Tested both ways | None |

| Result | Meaning |
| --- | --- |
| rejected | The command fails, and the other change survives. |
| safe | The command succeeds, and the other change survives. |
| not protected | The other change is lost. |

If the direct command is rejected too, the tool or the server refuses it. Otherwise the gateway returns
`stale_version` and does not send that write. The test then does the read that the error names, and checks
that the redone change succeeds. A command that writes several objects can still write those that have no
conflict.

The upstreams have their default settings, and all of an agent's commands belong to one run. The policy
lets a write [discard commits](policies.md#owners-of-commits), which by default would wait for approval, so
the tables show only the check for lost updates."""
COLUMNS = {
    "Direct": Case.DIRECT,
    "Another run": Case.RUN,
    "Outside writer": Case.OUTSIDE,
    "No conflict": Case.ALONE,
}


def section(module: ModuleType) -> list[str]:
    notes = list(dict.fromkeys(row.note for row in module.ROWS if row.note))
    lines = []
    for row in module.ROWS:
        if NOT_PROTECTED in (row.run, row.outside) and not row.note:
            raise ValueError(
                f"{module.__name__}: the row {row.then!r} is not protected; add a note that says why"
            )
        then = f"{row.then} (note {notes.index(row.note) + 1})" if row.note else row.then
        lines.append([row.first, row.meanwhile, then, *map(row.expected, COLUMNS.values())])
    blocks = [
        f"## {module.TITLE}",
        inspect.cleandoc(module.INTRODUCTION),
        table(["The agent", "The other writer", "The agent then", *COLUMNS], lines),
        "\n".join(f"{number}. {note}" for number, note in enumerate(notes, 1)),
    ]
    return [block for block in blocks if block]


def render() -> list[str]:
    return [INTRODUCTION, *(block for module in modules() for block in section(module))]
