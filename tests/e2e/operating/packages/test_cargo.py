"""Cargo installs the last commit and packages the crates.

RINGFENCE_INSTALL_PROFILE selects the profile (default: release). RINGFENCE_INSTALL_ROOT names a directory in
which to keep the installed program. CARGO_TARGET_DIR lets Cargo reuse an earlier build.
"""

import json
import os
import shutil
from pathlib import Path

import pytest

from harness import REPOSITORY

from .checks import check_program
from .host import Host

pytestmark = pytest.mark.long

BUILD_TIMEOUT_S = 3600


@pytest.mark.timeout(BUILD_TIMEOUT_S + 600)
def test_install_from_git(machine, spawn, tmp_path):
    root = Path(os.environ.get("RINGFENCE_INSTALL_ROOT", tmp_path)).absolute()
    options = ["--root", root, "--force", "--profile", os.environ.get("RINGFENCE_INSTALL_PROFILE", "release")]
    if target := os.environ.get("CARGO_TARGET_DIR"):
        options += ["--target-dir", Path(target).absolute()]
    install = ["cargo", "install", "--git", REPOSITORY.as_uri(), "ringfence", "--locked", *options]
    machine.run(*install, timeout_s=BUILD_TIMEOUT_S)
    # `nobody` may be unable to reach the root.
    program = Path(shutil.copy(root / "bin/ringfence", machine.directory))
    check_program(machine, program, spawn)


def test_publishable_crates_can_be_packaged(tmp_path):
    checkout = Host(REPOSITORY)
    crates = json.loads(checkout.run("cargo", "metadata", "--no-deps", "--format-version=1"))["packages"]
    private = {crate["name"] for crate in crates if crate["publish"] == []}
    assert not private & {"ringfence", "ringfence-client", "ringfence-guard"}
    options = ["--allow-dirty", "--target-dir", tmp_path, *(f"--exclude={name}" for name in private)]
    checkout.run("cargo", "package", "--workspace", "--no-verify", *options)
    expected = {
        f"{crate['name']}-{crate['version']}.crate" for crate in crates if crate["name"] not in private
    }
    assert {file.name for file in tmp_path.glob("package/*.crate")} == expected
