"""The programs in docs/reference/superseded.md."""

import pytest

from . import runs

SCRIPTS = ["jobs.py", "jobs.ts", "with_store.py"]


@pytest.mark.parametrize("name", [pytest.param(name, marks=runs(name)) for name in SCRIPTS])
def test_script(guide, name):
    guide.run(name)
