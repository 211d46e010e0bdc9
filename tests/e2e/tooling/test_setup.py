"""`scripts/setup` finds an unpacked program whichever of its dependencies the system has."""

import subprocess

import pytest

from harness import REPOSITORY

EXPOSE = """
source "$1/scripts/lib/env.sh"
source "$1/scripts/lib/debian.sh"
mkdir -p "$tools/bin"
expose_programs "$debian/usr/bin/server"
server --version
"""


@pytest.fixture
def unpacked(tmp_path):
    directory = tmp_path / "target/tools/debian/usr/bin"
    directory.mkdir(parents=True)
    return directory


def expose(checkout):
    command = ["bash", "-euc", EXPOSE, "setup", REPOSITORY]
    return subprocess.run(command, cwd=checkout, capture_output=True, text=True, check=False)


def test_a_link_to_an_installed_dependency_runs_the_program_of_the_system(tmp_path, unpacked):
    (unpacked / "server").symlink_to("find")
    assert "findutils" in expose(tmp_path).stdout


def test_an_unpacked_dependency_takes_precedence(tmp_path, unpacked):
    (unpacked / "find").write_text("#!/bin/sh\necho unpacked\n")
    (unpacked / "find").chmod(0o755)
    (unpacked / "server").symlink_to("find")
    assert expose(tmp_path).stdout == "unpacked\n"


def test_a_link_to_a_missing_program_is_an_error(tmp_path, unpacked):
    (unpacked / "server").symlink_to("no-such-program")
    result = expose(tmp_path)
    assert result.returncode == 1
    assert "the unpacked packages do not contain" in result.stderr
