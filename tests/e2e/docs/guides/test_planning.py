"""The programs in docs/guides/planning.md."""

import pytest

from . import runs


@pytest.mark.parametrize("name", [pytest.param(name, marks=runs(name)) for name in ["jobs.py", "jobs.ts"]])
def test_conflicting_jobs_run_in_order(guide, name):
    guide.run(name)
