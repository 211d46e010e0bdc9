"""Builds the manual as a site with Rspress, which also checks the anchors of its links."""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

from . import navigation
from .pages import ManualError, Pages


def stage(repository: Path, output: Path) -> None:
    """Write the input of Rspress: the pages, the files that they link to, and the sidebar."""
    shutil.rmtree(output, ignore_errors=True)
    pages = Pages(repository, output / "pages")
    pages.copy()
    index = (output / "pages/index.md").read_text(encoding="utf-8")
    sections = navigation.read(index)
    listed = {"index.md", *navigation.paths(sections)}
    problems = pages.problems + [
        f"{page.relative_to(repository)} is not in the navigation; add it to a list in docs/README.md"
        for page in pages.manual
        if str(pages.place(page)) not in listed
    ]
    if problems:
        raise ManualError("\n".join(problems))
    (output / "sidebar.json").write_text(json.dumps(navigation.sidebar(sections)))
    (output / "pages/public/llms.txt").write_text(navigation.llms_text(index), encoding="utf-8")


def build(repository: Path, output: Path) -> Path:
    """Replace `output`, and return the directory in it that has the site."""
    stage(repository, output)
    result = subprocess.run(
        ["node_modules/.bin/rspress", "build"],
        cwd=Path(__file__).parent,
        env={**os.environ, "MANUAL_DIR": str(output), "NO_COLOR": "1"},
        capture_output=True,
        text=True,
    )
    if result.returncode:
        log = result.stdout + result.stderr
        # Rspress reports each dead anchor twice, among stack traces.
        anchors = dict.fromkeys(re.findall(r'Dead anchors found in .*(?:\n +".*)+', log))
        raise ManualError("\n".join(anchors) or log)
    return output / "site"
