"""The loads for profile-guided optimization still work with this build."""

import subprocess
import sys

import pytest

from harness import REPOSITORY
from harness.process import environment


def train(directory, script):
    """Train a program that is this shell script, with settings that the training must ignore."""
    program = directory / "program"
    program.write_text(f"#!/bin/sh\n{script}\n")
    program.chmod(0o755)
    env = dict.fromkeys(("RINGFENCE_DIR", "RINGFENCE_API_LISTEN", "HTTPS_PROXY"), "unusable.test")
    env |= {"TMPDIR": str(directory), "LLVM_PROFILE_FILE": str(directory / "profile")}
    command = [sys.executable, "-I", "-S", REPOSITORY / "packaging/training.py", program, "--seconds=0.2"]
    return subprocess.run(command, env=environment(env), capture_output=True, text=True)


@pytest.mark.matrix
def test_every_load_runs_and_every_process_gets_the_profile_path(tmp_path, binaries):
    result = train(tmp_path, f'echo "$1" >>"$LLVM_PROFILE_FILE"; exec "{binaries.ringfence}" "$@"')
    assert (result.returncode, result.stderr) == (0, ""), result.stdout
    assert set((tmp_path / "profile").read_text().split()) == {"cluster", "up", "serve", "gateway", "exec"}
    assert {file.name for file in tmp_path.iterdir()} == {"program", "profile"}


def test_a_process_that_dies_without_its_profile_fails_the_training(tmp_path):
    result = train(tmp_path, "kill -KILL $$")
    assert result.returncode == 1
    assert "exited with -9" in result.stderr
