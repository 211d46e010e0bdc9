"""The script for an approval by hand runs outside the checkout, and prints what its comments show."""

import re
import shutil

from harness import REPOSITORY

SCRIPT = REPOSITORY / "examples/guides/curl/approval.sh"


def test_an_approval_by_hand_runs_as_written(binaries, spawn, tmp_path):
    # The binaries under test replace the build.
    (tmp_path / "target").mkdir()
    (tmp_path / "target/debug").symlink_to(binaries.ringfence.parent)
    shutil.copytree(REPOSITORY / "examples/policy", tmp_path / "examples/policy")

    env = {"TMPDIR": str(tmp_path), "no_proxy": "*"}
    shell = spawn("bash", SCRIPT, cwd=tmp_path, env=env)
    assert shell.wait(120) == 0, shell.stdout + shell.stderr
    expected = re.findall(r"^# Output: (.*)", SCRIPT.read_text(), re.MULTILINE)
    assert expected
    assert [line for line in shell.stdout.splitlines() if line in expected] == expected, shell.stdout
