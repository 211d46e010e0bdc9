"""The order of the `matrix` modules follows the changed paths, and can put each module first."""

import re
import subprocess
from pathlib import Path

import pytest

from harness import REPOSITORY, ordering
from harness.ordering import AREAS, changed_paths, order_modules
from harness.scheduling import UNIT_CASES, units_of_work

AGENTS = "tests/e2e/jobs/agents/test_adapters.py"
GIT = "tests/e2e/gateway/faults/test_git.py"
GITHUB = "tests/e2e/gateway/faults/test_github.py"
CONFORMANCE = "tests/e2e/guard/conformance/test_conformance.py"
CONSOLE = [f"tests/e2e/approvals/console/test_{number}.py" for number in range(5)]
MODULES = [AGENTS, GIT, GITHUB, CONFORMANCE, *CONSOLE]
CASES = [f"{module}::test_a[{language}]" for module in MODULES for language in ("rust", "python")]
ADAPTER = "sdk/python/src/ringfence/agents/openai.py"
COMMITS = [str(number) for number in range(100)]


@pytest.mark.parametrize(
    ("path", "related"),
    [
        (ADAPTER, {AGENTS}),
        ("crates/gateway/src/protocols/git/mod.rs", {GIT}),
        ("sdk/python/src/ringfence/guard/flask.py", {CONFORMANCE}),
        (GITHUB, {GITHUB}),
        ("tests/e2e/gateway/faults/conftest.py", {GIT, GITHUB}),
        ("README.md", set(MODULES)),
    ],
)
def test_related_modules_come_first_and_take_turns(path: str, related: set[str]) -> None:
    orders = [order_modules(commit, [path], CASES) for commit in COMMITS]
    assert all(set(order[: len(related)]) == related for order in orders)
    assert {order[0] for order in orders} == related


def test_a_changed_module_precedes_those_of_a_changed_area() -> None:
    assert {tuple(order_modules(commit, [ADAPTER, GIT], CASES)[:2]) for commit in COMMITS} == {(GIT, AGENTS)}


def test_the_order_has_each_module_once_and_ignores_that_of_its_input() -> None:
    changed = [ADAPTER, "crates/console/src/lib.rs"]
    order = order_modules("a", changed, CASES)
    assert sorted(order) == sorted(MODULES)
    assert order == order_modules("a", changed[::-1], CASES[::-1])


def test_the_modules_of_a_group_are_one_unit_of_work() -> None:
    for commit in COMMITS:
        assert len(set(units_of_work(order_modules(commit, [], CASES)).values())) == 4


def test_a_unit_of_work_is_consecutive_and_ends_between_modules() -> None:
    large = [f"{GIT}::test_{number}" for number in range(UNIT_CASES + 1)]
    units = units_of_work([*large, f"{GITHUB}::test_a", f"{AGENTS}::test_a", f"{GITHUB}::test_b"])
    assert list(units.values()) == [1] * len(large) + [2, 3, 4]


def test_each_area_has_sources() -> None:
    paths = subprocess.check_output(["git", "ls-files"], cwd=REPOSITORY, text=True).splitlines()
    assert {next((area for area in AREAS if re.match(area, path)), None) for path in paths} >= AREAS.keys()


def test_changes_are_those_of_the_recent_commits(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", "/dev/null")
    commit = "git -c user.name=a -c user.email=a@example.test commit -qm change"
    script = f'git init -q; for name in a b "c é"; do touch "$name"; git add .; {commit}; done'
    subprocess.run(["sh", "-ec", script], cwd=tmp_path, check=True)
    assert changed_paths(tmp_path, "HEAD") == {"a", "b", "c é"}

    monkeypatch.setattr(ordering, "RECENT_COMMITS", 1)
    assert changed_paths(tmp_path, "HEAD") == {"c é"}
    assert changed_paths(tmp_path, "HEAD~1") == {"b"}
    with pytest.raises(pytest.UsageError, match="correct --order"):
        changed_paths(tmp_path, "missing")
