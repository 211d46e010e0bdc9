"""No agent's change disappears without an approval, and no agent waits for one to rewrite its own."""

import pytest

from .developer import USE_LFS
from .sequence import Sequence

WITH_EVERY_OUTCOME = (0, 12)
SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 100))]
BY_BRANCH_NAME = [
    {"scope": "code/*/*/refs/heads/agent/**", "when": ["force", "delete"], "approval": "none"},
    {"scope": "code/**", "when": ["force", "delete"], "approval": "per_operation"},
]


@pytest.mark.matrix
@pytest.mark.parametrize("seed", SEEDS)
def test_three_agents_share_a_repository(developer, repository, forge, seed):
    has_ssh_and_lfs = seed % 2 == 1
    if has_ssh_and_lfs:
        developer.run(f"git remote set-url origin {repository.ssh_url}; {USE_LFS}; git change third")
        developer.passes("git push")

    checker = Sequence(developer, repository, seed).run()
    print("pushes:", dict(checker.counts))
    assert not checker.violations, "\n".join(checker.violations)
    assert checker.counts["added"]
    if seed in WITH_EVERY_OUTCOME:
        assert {"rewrote", "approved", "denied"} <= set(checker.counts)

    for change in checker.changes:
        content = f"{developer.home}/{change.partition('-')[0]}/{change}\n"
        assert forge.has_lfs_object(content) == (has_ssh_and_lfs and change.endswith(".bin")), change


@pytest.mark.matrix
def test_a_policy_that_goes_by_the_branch_name_fails_the_check(developer, repository, set_rules):
    set_rules(*BY_BRANCH_NAME)
    violations = Sequence(developer, repository, seed=14).run().violations
    assert {"lost", "dropped", "waited"} <= {each.partition(":")[0] for each in violations}
