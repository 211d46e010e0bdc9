"""The reference's commands for an approval by hand run outside the checkout and print what the page shows."""

import re
import shutil

from harness import REPOSITORY

PAGE = REPOSITORY / "docs/reference/approvals.md"
PRELUDE = "set -euo pipefail\ntrap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT\n"


def test_an_approval_by_hand_runs_as_written(binaries, spawn, tmp_path):
    commands = "".join(re.findall(r"^```sh\n(.*?)^```", PAGE.read_text(), re.MULTILINE | re.DOTALL))
    build, script = commands.split("\n", 1)
    # The binaries under test replace the build.
    assert build.startswith("cargo build ")
    (tmp_path / "target").mkdir()
    (tmp_path / "target/debug").symlink_to(binaries.ringfence.parent)
    shutil.copytree(REPOSITORY / "examples/policy", tmp_path / "examples/policy")

    env = {"TMPDIR": str(tmp_path), "no_proxy": "*"}
    shell = spawn("bash", "-c", PRELUDE + script, cwd=tmp_path, env=env)
    assert shell.wait(120) == 0, shell.stdout + shell.stderr
    expected = re.findall(r"^# Output: (.*)", script, re.MULTILINE)
    assert expected
    assert [line for line in shell.stdout.splitlines() if line in expected] == expected, shell.stdout
