"""The program in docs/guides/planning.md."""

from . import runs


@runs("upgrades.py")
def test_jobs_share_a_pool(guide):
    guide.run("upgrades.py")
