"""The program in docs/guides/job-approvals.md, with the worker of docs/guides/walkthrough.md."""

import pytest

from harness import REPOSITORY

from ..pages import blocks
from . import runs
from .programs import programs

pytestmark = pytest.mark.matrix

WALKTHROUGH = "guides/walkthrough.md"


@runs("ready.py")
def test_a_paused_job_continues_after_its_approval(guide):
    rule, ask, *_ = blocks(WALKTHROUGH, "sh")
    guide.programs |= programs(REPOSITORY / "docs" / WALKTHROUGH)
    guide.alerts()
    guide.run("page.py", command=rule + ask)
    guide.run("ready.py", output="")

    guide.cluster.approve()
    guide.run("ready.py", command="python ready.py | xargs -n 1 python page.py", output="created\n")
    guide.run("ready.py", output="")
