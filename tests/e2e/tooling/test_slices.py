"""The slice follows the changed paths, has a fixed size and can reach every case."""

import re
import subprocess
from pathlib import Path

import pytest

from harness import REPOSITORY, slices
from harness.slices import AREAS, RELATED_CASES, SLICE_CASES, changed_paths, choose_slice


def cases_of(module: str, count: int) -> set[str]:
    return {f"tests/e2e/{module}.py::test_{number}" for number in range(count)}


AGENTS = cases_of("jobs/agents/test_adapters", 40)
GIT = cases_of("gateway/faults/test_git", 40)
GITHUB = cases_of("gateway/faults/test_github", 40)
QUEUES = cases_of("jobs/queues/test_celery", 2)
CASES = AGENTS | GIT | GITHUB | QUEUES | cases_of("approvals/console/test_inbox", 300)
ADAPTER = "sdk/python/src/ringfence/agents/openai.py"
TASK = "sdk/python/src/ringfence/celery/_task.py"


@pytest.mark.parametrize(
    ("path", "related"),
    [
        (ADAPTER, AGENTS),
        ("crates/gateway/src/protocols/git/mod.rs", GIT),
        ("tests/e2e/gateway/faults/test_github.py", GITHUB),
        ("tests/e2e/gateway/faults/conftest.py", GIT | GITHUB),
    ],
)
def test_most_but_not_all_cases_relate_to_the_change(path: str, related: set[str]) -> None:
    assert RELATED_CASES <= len(choose_slice("a", [path], CASES) & related) < SLICE_CASES
    assert len(choose_slice("a", ["README.md"], CASES) & related) < RELATED_CASES / 2


@pytest.mark.parametrize("changed", [[], [TASK], [ADAPTER, TASK, "crates/console/src/lib.rs"]])
def test_the_slice_has_a_fixed_size_and_ignores_order(changed: list[str]) -> None:
    chosen = choose_slice("a", changed, sorted(CASES))
    assert len(chosen) == SLICE_CASES
    assert chosen == choose_slice("a", changed[::-1], sorted(CASES, reverse=True))


def test_a_large_area_or_function_crowds_out_no_other() -> None:
    seeds = {f"tests/e2e/jobs/queues/test_faults.py::test_seed[{seed}]" for seed in range(500)}
    assert choose_slice("a", [ADAPTER, TASK, "crates/console/src/lib.rs"], CASES | seeds) >= QUEUES


def test_later_commits_reach_the_unrelated_cases() -> None:
    chosen = [choose_slice(str(commit), [ADAPTER], AGENTS | GIT) for commit in range(100)]
    assert set().union(*chosen) == AGENTS | GIT


def test_each_area_has_sources() -> None:
    paths = subprocess.check_output(["git", "ls-files"], cwd=REPOSITORY, text=True).splitlines()
    assert {next((area for area in AREAS if re.match(area, path)), None) for path in paths} >= AREAS.keys()


def test_changes_start_at_the_base_or_are_recent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", "/dev/null")
    commit = "git -c user.name=a -c user.email=a@example.test commit -qm change"
    script = f'git init -q; for name in a b "c é"; do touch "$name"; git add .; {commit}; done'
    subprocess.run(["sh", "-ec", script], cwd=tmp_path, check=True)
    assert changed_paths(tmp_path, "HEAD", None) == {"a", "b", "c é"}

    monkeypatch.setattr(slices, "RECENT_COMMITS", 1)
    assert changed_paths(tmp_path, "HEAD", None) == {"c é"}
    assert changed_paths(tmp_path, "HEAD", "HEAD~2") == {"b", "c é"}
    with pytest.raises(pytest.UsageError, match="RINGFENCE_SLICE_BASE"):
        changed_paths(tmp_path, "HEAD", "missing")
