"""`scripts/test-long release` reports every stage. The programs that it starts are replaced by a script."""

import os
import re
import subprocess
from pathlib import Path

import pytest

from harness import REPOSITORY

PROGRAMS = "scripts/setup target/python/bin/python bin/cargo bin/npm bin/apt-get bin/ringfence-chaos"
PROGRAM = """#!/bin/sh
echo "ran ${0##*/} $*"
case "$*" in *"$FAILING"*) exit 1 ;; esac
"""
STAGES = ["soak", "smoke", "upgrade", "programs"]


def check_release(clone: Path, failing: str) -> subprocess.CompletedProcess[str]:
    for directory in ("bin", "scripts", "target/python/bin", "tests/fixtures", "releases/bbb"):
        (clone / directory).mkdir(parents=True)
    for name in ("lib", "chaos", "test-long", "upgrade-test"):
        (clone / "scripts" / name).symlink_to(REPOSITORY / "scripts" / name)
    (clone / "tests/fixtures/releases").write_text("0.1.0 aaa\n0.1.1 bbb\n")
    for program in PROGRAMS.split():
        (clone / program).write_text(PROGRAM)
        (clone / program).chmod(0o755)

    env = {
        "PATH": f"{clone}/bin:{os.environ['PATH']}",
        "RINGFENCE_BIN_DIR": f"{clone}/bin",
        "RINGFENCE_RELEASES_DIR": f"{clone}/releases",
        "FAILING": failing,
    }
    return subprocess.run([clone / "scripts/test-long", "release"], env=env, capture_output=True, text=True)


@pytest.mark.parametrize(
    ("failing", "stage"),
    [
        ("no command", None),
        ("-m shop_soak", "soak"),
        (" smoke", "smoke"),
        ("pytest tests/e2e/compat ", "upgrade"),
        ("upgrade --from", "upgrade"),
        ("pytest tests/e2e/compat/programs", "programs"),
    ],
)
def test_each_stage_runs_on_the_given_builds(tmp_path: Path, failing: str, stage: str | None) -> None:
    result = check_release(tmp_path, failing)
    summary = re.findall(r"(\w+) +\d+ s  (.+)", result.stdout.partition("summary of test-long")[2])
    assert summary == [("FAILED" if each == stage else "passed", each) for each in STAGES], result.stderr
    assert result.returncode == (1 if stage else 0)

    assert f"{tmp_path}/bin/ringfence upgrade --from {tmp_path}/releases/bbb/ringfence" in result.stdout
    assert "ran cargo" not in result.stdout
