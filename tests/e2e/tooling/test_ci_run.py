"""`.ci/run` finds or skips the test vectors and reports failures. Its checks are replaced by a script."""

import os
import re
import shutil
import subprocess

import pytest

from harness import REPOSITORY

CHECKS = "cargo setup lints lint-python lint-typescript docs deny test"
CHECK = """#!/bin/sh
echo "ran ${0##*/} with vectors ${RINGFENCE_VECTORS:-unset}"
echo "check: ${0##*/} $*"
[ "${0##*/}" != "$FAILING" ] && echo "test result: ok. 1 passed"
"""


@pytest.fixture
def ci(tmp_path):
    clone = tmp_path / "clone"
    for directory in (".ci", "scripts/lib"):
        (clone / directory).mkdir(parents=True)
    for file in (".ci/run", "scripts/lib/env.sh"):
        shutil.copy(REPOSITORY / file, clone / file)
    cache = ("restore_builds", "restore_tools", "save_builds", "save_tools")
    (clone / "scripts/lib/cache.sh").write_text("".join(f"{name}() {{ :; }}\n" for name in cache))
    for name in CHECKS.split():
        (clone / "scripts" / name).write_text(CHECK)
        (clone / "scripts" / name).chmod(0o755)

    def run(*part, **env):
        env["PATH"] = f"{clone}/scripts:{os.environ['PATH']}"
        return subprocess.run([clone / ".ci/run", *part], env=env, capture_output=True, text=True)

    return run


def test_missing_vectors_are_skipped(ci):
    result = ci()
    assert result.returncode == 0, result.stderr
    assert "skipping the third-party test vectors" in result.stdout
    assert "ran test with vectors unset" in result.stdout


def test_vectors_beside_the_clone_are_the_default(ci, tmp_path):
    vectors = tmp_path / "shared/vectors"
    vectors.mkdir(parents=True)
    for result, used in [(ci(), vectors), (ci(RINGFENCE_VECTORS=tmp_path), tmp_path)]:
        assert f"ran test with vectors {used}\n" in result.stdout
        assert "skipping" not in result.stdout


def test_a_wrong_directory_is_an_error(ci):
    result = ci(RINGFENCE_VECTORS="missing")
    assert (result.returncode, result.stdout) == (1, "")
    assert "not a directory" in result.stderr


@pytest.mark.parametrize(
    ("failing", "printed"),
    [
        ("test", "ran lints"),
        ("lints", "ran lints"),
        ("lint-python", "ran lint-typescript"),
        ("deny", "so far"),
    ],
)
def test_a_failed_run_prints_the_log_of_the_lints(ci, failing, printed):
    result = ci(FAILING=failing)
    assert result.returncode == 1
    assert result.stdout.count(printed) == 1
    assert "all checks passed" not in result.stdout


def test_the_jobs_on_github_make_the_checks_of_a_whole_run(ci):
    def checks(*part: str) -> set[str]:
        result = ci(*part)
        assert result.returncode == 0, result.stderr
        return set(re.findall(r"(?m)^check: (.*)", result.stdout))

    workflow = (REPOSITORY / ".github/workflows/ci.yml").read_text()
    jobs = re.findall(r"(?:run: \.ci/run|part:) (\w[\w /-]*)", workflow)
    on_github = set().union(*(checks(*job.split()) for job in jobs))

    suites = re.findall(r"(?m)^(\w+)_tests\(\)", (REPOSITORY / "scripts/test").read_text())
    parts = {f"test --all {suite}" for suite in suites if suite not in ("run_basic", "e2e")}
    count = sum(job.startswith("e2e") for job in jobs)
    shards = {f"test --all e2e --shard {number}/{count}" for number in range(1, count + 1)}
    others = {each.removesuffix("--built") for each in checks() if not each.startswith("test --all")}
    assert shards and on_github == others | parts | shards


def test_the_budget_counts_from_the_start_of_the_run(ci):
    # Bash continues the count that it inherits.
    [budget_s] = re.findall(r"(?m)^check: test --all --budget (.*)", ci(SECONDS="600").stdout)
    assert 49 * 60 < int(budget_s) <= 50 * 60


@pytest.mark.parametrize(
    ("part", "failing"), [("lints", "lint-python"), ("lints", "lints"), ("build", "cargo"), ("e2e", "test")]
)
def test_a_failed_check_fails_its_part(ci, part, failing):
    assert ci(part, FAILING=failing).returncode == 1
