"""The programs in docs/guides/summaries.md."""

import pytest

from ..pages import blocks
from . import runs
from .test_guard_python import wait_for_guard

PAGE = "guides/summaries.md"


@pytest.mark.matrix
@runs("catalog.py", "catalog_app.py", "discontinue.py")
def test_an_approver_sees_a_cascade_before_it_happens(guide):
    start, rule, ask, approve = blocks(PAGE, "sh")
    _, create, serve = start.removesuffix("&\n").splitlines()
    guide.run("catalog_app.py", command=create, output="")
    guide.serve("catalog_app.py", serve)
    wait_for_guard(guide, "/products/1")

    guide.run("discontinue.py", command=rule + ask)
    assert guide.sql("SELECT label FROM size ORDER BY id") == "M\nL"

    [define_pending] = [line for line in ask.splitlines(keepends=True) if line.startswith("pending()")]
    guide.run("discontinue.py", command=define_pending + approve, output=blocks(PAGE, "text")[1])
    assert guide.sql("SELECT (SELECT count(*) FROM product), (SELECT count(*) FROM size)") == "0|0"
