"""A release's source tree, from the Git history."""

import subprocess
from pathlib import Path

from harness import REPOSITORY

from .releases import Release

# Installed by scripts/setup.
TOOLS = ("sdk/typescript/node_modules", "tests/e2e/guard/prisma/stack/node_modules", "target")
SDKS = ("sdk/python/src", "sdk/typescript/dist", "sdk/typescript/package.json", "sdk/typescript/src")
# Some tests of the guides apply these files, which must match the SDKs.
MIGRATIONS = "crates/guard/sql"
UNUSED = ("bench", "src", "tests/fixtures")


def git(*args: str | Path) -> bytes:
    result = subprocess.run(["git", *args], cwd=REPOSITORY, capture_output=True, check=False)
    assert result.returncode == 0, (
        f"{result.stderr.decode()}If a commit is missing, run `git fetch --unshallow`."
    )
    return result.stdout


def files(release: Release, directory: str) -> list[str]:
    """Return the paths of a release's files below a directory."""
    return git("ls-tree", "-r", "--name-only", release.commit, "--", directory).decode().splitlines()


def extract_with_own_sdks(release: Release, tree: Path) -> Path:
    """Fill the directory `tree`, build its TypeScript SDK, and return it."""
    _extract(release, tree, TOOLS)
    subprocess.run(["node", "build.js"], cwd=tree / "sdk/typescript", check=True)
    return tree


def extract_with_current_sdks(release: Release, tree: Path) -> Path:
    """Fill the directory `tree` and return it. No file of the release is edited."""
    _extract(release, tree, (*TOOLS, *SDKS, MIGRATIONS))
    return tree


def _extract(release: Release, tree: Path, linked: tuple[str, ...]) -> None:
    archive = git("archive", release.commit, "--", *(f":(exclude){path}" for path in (*linked, *UNUSED)))
    tree.mkdir(exist_ok=True)
    subprocess.run(["tar", "-x"], cwd=tree, input=archive, check=True)
    for path in linked:
        (tree / path).parent.mkdir(parents=True, exist_ok=True)
        (tree / path).symlink_to(REPOSITORY / path)
