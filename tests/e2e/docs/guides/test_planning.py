"""The program in docs/guides/planning.md."""

import pytest

from . import runs

pytestmark = pytest.mark.matrix


@runs("upgrades.py")
def test_jobs_share_a_pool(guide):
    guide.run("upgrades.py")
