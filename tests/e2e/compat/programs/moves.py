"""The latest release's tests follow a private module when it moves, so that their checks still run."""

import re
from pathlib import Path

# A module's path in that release and today, such as "ringfence._log": "ringfence._common.log", or
# "dist/names.js": "dist/common/names.js". Guides and examples use only public names, and are never changed.
MOVED: dict[str, str] = {
    "dist/agents/conflicts.js": "dist/agents/checks/conflicts.js",
    "dist/agents/decisions.js": "dist/agents/checks/decisions.js",
    "dist/agents/failures.js": "dist/agents/common/failures.js",
    "dist/agents/finishing.js": "dist/agents/checks/finishing.js",
    "dist/agents/label.js": "dist/agents/history/label.js",
    "dist/agents/ledger.js": "dist/agents/history/ledger.js",
    "dist/agents/position-header.js": "dist/request/position-header.js",
    "dist/agents/positions.js": "dist/agents/conversation/positions.js",
    "dist/agents/requests.js": "dist/agents/execution/requests.js",
    "dist/agents/routes.js": "dist/agents/execution/routes.js",
    "dist/agents/rule.js": "dist/agents/execution/rule.js",
    "dist/agents/superseded.js": "dist/agents/execution/superseded.js",
    "dist/agents/table.js": "dist/agents/history/table.js",
    "dist/agents/texts.js": "dist/agents/execution/texts.js",
    "dist/agents/undone.js": "dist/agents/history/undone.js",
    "dist/agents/versions.js": "dist/agents/conversation/versions.js",
    "dist/agents/write-positions.js": "dist/agents/checks/write-positions.js",
    "ringfence.agents import _requests": "ringfence.agents._execution import requests as _requests",
    "ringfence.agents import _texts": "ringfence.agents._execution import texts as _texts",
    "ringfence.agents import UnappliedCall, Unfinished, _texts, is_refusal": (
        "ringfence.agents import UnappliedCall, Unfinished, is_refusal\n"
        "from ringfence.agents._execution import texts as _texts"
    ),
    "ringfence.agents._calls": "ringfence.agents._common.calls",
    "ringfence.agents._conflicts": "ringfence.agents._checks.conflicts",
    "ringfence.agents._decisions": "ringfence.agents._checks.decisions",
    "ringfence.agents._failures": "ringfence.agents._common.failures",
    "ringfence.agents._finishing": "ringfence.agents._checks.finishing",
    "ringfence.agents._label": "ringfence.agents._history.label",
    "ringfence.agents._ledger": "ringfence.agents._history.ledger",
    "ringfence.agents._position_header": "ringfence._request.position_header",
    "ringfence.agents._positions": "ringfence.agents._conversation.positions",
    "ringfence.agents._receipts": "ringfence.agents._common.receipts",
    "ringfence.agents._requests": "ringfence.agents._execution.requests",
    "ringfence.agents._routes": "ringfence.agents._execution.routes",
    "ringfence.agents._rule": "ringfence.agents._execution.rule",
    "ringfence.agents._superseded": "ringfence.agents._execution.superseded",
    "ringfence.agents._table": "ringfence.agents._history.table",
    "ringfence.agents._undone": "ringfence.agents._history.undone",
    "ringfence.agents._versions": "ringfence.agents._conversation.versions",
    "ringfence.agents._write_positions": "ringfence.agents._checks.write_positions",
}


def sources(tree: Path) -> list[Path]:
    """Return the test code that a suite can run. A release's own `compat` tests are in no suite."""
    patterns = ("tests/e2e/**/*.py", "sdk/python/tests/**/*.py", "sdk/typescript/test/**/*.js")
    files = (file for pattern in patterns for file in tree.glob(pattern))
    return [file for file in files if not file.is_relative_to(tree / "tests/e2e/compat")]


def follow_moves(tree: Path, moved: dict[str, str] = MOVED) -> None:
    if not moved:
        return
    paths = re.compile("|".join(rf"\b{re.escape(old)}\b" for old in sorted(moved, key=len, reverse=True)))
    for file in sources(tree):
        text, count = paths.subn(lambda old: moved[old[0]], file.read_text())
        if count:
            file.write_text(text)
