"""A release's tests, guides and examples from Git history, with the current SDKs in place of its own."""

import shutil
import subprocess
from pathlib import Path

from harness import REPOSITORY

from ..releases import Release

CURRENT = (
    "sdk/python/src",
    "sdk/typescript/dist",
    "sdk/typescript/package.json",
    "sdk/typescript/src",
    # Tests load the guard's SQL from here, and compare the SDKs' error codes with that page.
    "crates/guard/schema",
    "crates/guard/sql",
    "docs/reference/errors.md",
    # Tests look up the commits of earlier releases here.
    "tests/fixtures/releases",
    # Installed by scripts/setup.
    "sdk/typescript/node_modules",
    "tests/e2e/guard/prisma/stack/node_modules",
    "target",
)
UNUSED = ("bench", "crates", "src", "tests/fixtures")


def git(*args: str | Path) -> bytes:
    result = subprocess.run(["git", *args], cwd=REPOSITORY, capture_output=True, check=False)
    assert result.returncode == 0, (
        f"{result.stderr.decode()}If a commit is missing, run `git fetch --unshallow`."
    )
    return result.stdout


def files(release: Release, directory: str) -> list[str]:
    """Return the paths of a release's files below a directory."""
    return git("ls-tree", "-r", "--name-only", release.commit, "--", directory).decode().splitlines()


def extract(release: Release, tree: Path) -> Path:
    """Fill the empty directory `tree` and return it. No file of the release is edited."""
    archive = git("archive", release.commit, "--", *(f":(exclude){path}" for path in (*CURRENT, *UNUSED)))
    # Some tests read an earlier release from the history.
    git("clone", "--quiet", "--shared", "--no-checkout", REPOSITORY, tree)
    subprocess.run(["tar", "-x"], cwd=tree, input=archive, check=True)

    for path in CURRENT:
        (tree / path).parent.mkdir(parents=True, exist_ok=True)
        (tree / path).symlink_to(REPOSITORY / path)
    shutil.copytree(Path(__file__).with_name("additions"), tree / "tests/e2e/additions")
    return tree
