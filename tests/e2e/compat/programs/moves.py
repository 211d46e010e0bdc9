"""The latest release's tests follow a private module when it moves, so that their checks still run."""

import re
from pathlib import Path

# A module's path in that release and today, such as "ringfence._log": "ringfence._common.log", or
# "dist/names.js": "dist/common/names.js". Guides and examples use only public names, and are never changed.
MOVED: dict[str, str] = {}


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
