"""`npm ci` works in a project with husky, which rewrites its hooks on every installation."""

import json
import shutil
import tarfile
from pathlib import Path

import pytest

from gateway.real.support import TOOLS, program

from .account import confined

HUSKY = TOOLS / "husky/node_modules/husky"
INSTALL = "npm ci --offline --no-audit --no-fund --no-update-notifier"
COMMIT = "git commit -q --allow-empty -m second"


@pytest.fixture(scope="module")
def node(public):
    """The installation of Node.js, which is copied if another user may be unable to read it."""
    prefix = Path(program("node", "node")).resolve().parents[1]
    return (
        prefix if prefix.is_relative_to("/usr") else shutil.copytree(prefix, public / "node", symlinks=True)
    )


@pytest.fixture
def developer(account, repository, node):
    """The user in a project that gets husky from an archive, and whose hook prints `checked`."""
    assert HUSKY.exists(), "husky is missing; run `scripts/setup husky`"
    with tarfile.open(account.directory / "husky.tgz", "w:gz") as archive:
        archive.add(HUSKY, "package")
    package = {"scripts": {"prepare": "husky"}, "dependencies": {"husky": "file:husky.tgz"}}
    husky = json.loads((HUSKY / "package.json").read_text()) | {"resolved": "file:husky.tgz"}
    lock = {"lockfileVersion": 3, "packages": {"": package, "node_modules/husky": husky}}
    account.write("package.json", json.dumps(package))
    account.write("package-lock.json", json.dumps(lock))
    account.write(".husky/pre-commit", "echo checked")
    return account.with_env(PATH=f"{account.env['PATH']}:{node}/bin")


def test_the_hooks_run_and_changes_to_them_do_not_last(developer, node):
    developer.run("tar -xf husky.tgz -C ~; node ~/package/bin.js")
    script = f"{COMMIT}; {INSTALL}; {COMMIT}; echo 'echo changed' >.husky/_/pre-commit"
    finished = developer.attempt(confined(script, f"--read {node}"))
    assert (finished.returncode, finished.stderr) == (0, "checked\nchecked\n")
    assert developer.attempt(COMMIT).stderr == "checked\n"


@pytest.mark.matrix
def test_the_first_installation_is_reported(developer, node):
    finished = developer.attempt(confined(f"{INSTALL}; {COMMIT}", f"--read {node}"))
    assert finished.returncode == 0 and "checked" in finished.stderr and "core.hookspath" in finished.stderr
