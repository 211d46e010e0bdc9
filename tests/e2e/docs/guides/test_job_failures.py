"""The programs in docs/guides/job-failures.md."""

import json

import pytest

from ..pages import blocks
from . import runs
from .test_jobs import serve_shop

PAGE = "guides/job-failures.md"
RESOLVE = """
python ship.py "$(ringfence job assign ship-13 --scope orders/13)" || echo declined
ringfence job resolve ship-13 pay --done --evidence 'paid by bank transfer 4711' > /dev/null
python ship.py "$(ringfence job continue ship-13)"
"""


@pytest.mark.matrix
@runs("fallback.py", "undo.py", "redraft.py", "ship.py")
def test_each_remedy(guide):
    undo, redo = blocks(PAGE, "sh")
    serve_shop(guide)
    guide.run("fallback.py")
    guide.run("undo.py", command=undo)
    guide.run("redraft.py")
    guide.run("ship.py", command=RESOLVE, output="declined\n")
    assert guide.get("/orders/13").json() == ["reserve", "ship"]

    # A restore removes a write together with the guard's record of it.
    key = json.loads(guide.shell("ringfence job show ship-13 --output json"))["history"][-1]["key"]
    guide.sql(
        f"DELETE FROM actions WHERE action = 'ship'; DELETE FROM ringfence.operations WHERE key = '{key}'"
    )
    guide.run("ship.py", command=redo, output="")
    assert guide.get("/orders/13").json() == ["reserve", "ship"]
