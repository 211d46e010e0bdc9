"""All packages have the version of the Cargo workspace."""

import runpy
import shutil
import subprocess
import sys
import tomllib

import pytest

from harness import REPOSITORY

SCRIPT = "scripts/set-version"
COPIES = list(runpy.run_path(str(REPOSITORY / SCRIPT))["COPIES"])
VERSION = tomllib.loads((REPOSITORY / "Cargo.toml").read_text())["workspace"]["package"]["version"]


def set_version(root, *args):
    return subprocess.run([sys.executable, root / SCRIPT, *args], capture_output=True, text=True, check=False)


@pytest.fixture
def tree(tmp_path):
    for name in (SCRIPT, *COPIES):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(REPOSITORY / name, tmp_path / name)
    return tmp_path


def test_every_copy_has_the_version():
    result = set_version(REPOSITORY, "--check")
    assert result.returncode == 0, result.stderr


def test_the_binary_prints_the_version(binaries):
    assert binaries.cli("--version").stdout.split()[:2] == ["ringfence", VERSION]


@pytest.mark.matrix_except("*package-lock.json")
@pytest.mark.parametrize("name", COPIES[1:])
def test_a_stale_copy_is_reported_and_corrected(tree, name):
    assert set_version(tree, "98.7.6").returncode == 0
    corrected = (tree / name).read_text()
    shutil.copy(REPOSITORY / name, tree / name)
    result = set_version(tree, "--check")
    assert result.returncode == 1 and f"is not 98.7.6 in {name};" in result.stderr
    assert set_version(tree).returncode == 0
    assert (tree / name).read_text() == corrected
