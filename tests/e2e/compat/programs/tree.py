"""A release's tests, guides and examples from Git history, with the current SDKs in place of its own."""

import re
import shutil
import subprocess
from pathlib import Path

from harness import REPOSITORY

from ..releases import Release
from .moves import follow_moves

RELEASED = ("README.md", "docs", "examples", "pyproject.toml", "sdk", "tests/e2e")
CURRENT = (
    "sdk/python/src",
    "sdk/typescript/dist",
    "sdk/typescript/package.json",
    "sdk/typescript/src",
    # Tests check that the SDKs' migrations and error codes equal these.
    "crates/guard/sql",
    "docs/reference/errors.md",
    # Installed by scripts/setup.
    "sdk/typescript/node_modules",
    "target",
)
# Releases up to 0.1.7 look for Prisma in the first place.
PRISMA = ("tests/e2e/prisma/stack/node_modules", "tests/e2e/guard/prisma/stack/node_modules")
_NEW_SECRET = 'self.operator.call("POST", "/v1/tokens", body)["secret"]'
_PASS_PROBES = "from additions.probes import pass_probes; self.front = pass_probes(front)"
_OUTCOME_LINK = "agent stops until you [record the outcome](run-once.md#recover-from-an-unknown-outcome)."
_RESOLVE = """ringfence op resolve op_… succeeded --evidence 'found in pages.txt' --body '"paged on-call"'"""
# These corrections of a release's harness change no assertion.
CORRECTED = {
    # If the first response is lost on a busy machine, the replay has no secret.
    "tests/e2e/harness/cluster.py": (_NEW_SECRET, f'wait_until("a token is issued", lambda: {_NEW_SECRET})'),
    "tests/e2e/sdk_python/strict/shop.py": ("self.front = front", _PASS_PROBES),
    "tests/e2e/jobs/shop.py": ("self.front = front", _PASS_PROBES),
    # A test of 0.1.7 runs this command, which that release's guide lacks.
    "docs/guides/agent-frameworks.md": (_OUTCOME_LINK, f"{_OUTCOME_LINK}\n\n```sh\n{_RESOLVE}\n```"),
}
# A Django project runs as one test, so an entry in exceptions.py would hide its other cases. These lines of
# 0.1.7 expect the error and the warning that a read by a slug cannot be direct, which it now can.
_ROUTER_TESTS = "tests/e2e/sdk_guard/protected/django_shop/test_router.py"
_SLUG_IS_NOT_DIRECT = re.compile(
    r'^ +(\(\{"direct": \[Tags\]\}|\[warning\] =|assert .*\bwarning\b).*\n', re.M
)


def extract(release: Release, tree: Path) -> Path:
    """Fill the empty directory `tree` and return it."""
    excluded = [f":(exclude){path}" for path in CURRENT]
    command = ["git", "archive", release.commit, "--", *RELEASED, *excluded]
    archive = subprocess.run(command, cwd=REPOSITORY, capture_output=True, check=False)
    assert archive.returncode == 0, (
        f"cannot read {release} from Git history; run `git fetch --unshallow`: {archive.stderr.decode()}"
    )
    # Some tests read an earlier release from the history.
    subprocess.run(["git", "clone", "--quiet", "--shared", "--no-checkout", REPOSITORY, tree], check=True)
    subprocess.run(["tar", "-x"], cwd=tree, input=archive.stdout, check=True)
    for path, current in (*zip(CURRENT, CURRENT, strict=True), PRISMA):
        (tree / path).parent.mkdir(parents=True, exist_ok=True)
        (tree / path).symlink_to(REPOSITORY / current)
    for pattern, (old, new) in CORRECTED.items():
        for file in tree.glob(pattern):
            file.write_text(file.read_text().replace(old, new))
    if release.version == "0.1.7":
        (tree / _ROUTER_TESTS).write_text(_SLUG_IS_NOT_DIRECT.sub("", (tree / _ROUTER_TESTS).read_text()))
    follow_moves(tree)
    shutil.copytree(Path(__file__).with_name("additions"), tree / "tests/e2e/additions")
    return tree
