"""The programs in docs/guides/job-failures.md."""

import json

from ..pages import blocks
from . import runs
from .test_jobs import serve_shop

PAGE = "guides/job-failures.md"


@runs("fallback.py", "undo.py", "redraft.py", "ship.py")
def test_each_remedy(guide):
    undo, resolve, redo = blocks(PAGE, "sh")
    serve_shop(guide)
    guide.run("fallback.py")
    guide.run("undo.py", command=undo)
    guide.run("redraft.py")
    guide.run("ship.py", command=resolve)

    # A restore removes a write together with the guard's record of it.
    key = json.loads(guide.shell("ringfence job show ship-13 --output json"))["history"][-1]["key"]
    guide.sql(
        f"DELETE FROM actions WHERE action = 'ship'; DELETE FROM ringfence.operations WHERE key = '{key}'"
    )
    guide.run("ship.py", command=redo, output="")
    assert guide.get("/orders/13").json() == ["reserve", "ship"]
