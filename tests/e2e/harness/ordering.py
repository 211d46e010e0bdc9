"""Orders the modules of `matrix` cases for a run that may lack the time for all of them."""

import hashlib
import re
import subprocess
from collections.abc import Collection
from enum import IntEnum
from pathlib import Path

import pytest

from .scheduling import ROOT, group_of, module_of

# A clone cannot tell which commits are new. This covers a large push.
RECENT_COMMITS = 60

# The start of a source path, and the start of its cases' IDs below tests/e2e. The first match counts.
AREAS = {
    r"crates/gateway/src/protocols/git/": r"gateway/(developer/|.*/test_git[._])",
    r"crates/gateway/src/protocols/github/": r"gateway/.*/test_(github|gh_)",
    r"crates/gateway/src/protocols/kubernetes/": r".*/test_kubernetes",
    r"crates/gateway/src/protocols/s3/": r".*/test_s3",
    r"crates/gateway/src/protocols/stripe/": r".*/test_stripe",
    r"crates/gateway/src/protocols/terraform/": r".*/test_terraform",
    r"crates/gateway/src/tools/": r"gateway/(tools/|.*test_mcp)",
    r"crates/.*/undo": r"gateway/undo/",
    r"crates/(gateway|connect)/": r"(gateway|operating/network)/",
    r"crates/(exec|process|platform)/": r"(leases/holders|gateway/(confine|developer|terminal|traffic))/",
    r"crates/(guard|collide)/": r"guard/(conformance|protected_tables|sql)/",
    r"crates/client/": r"jobs/(together|workers)/.*rust",
    r"crates/console/": r"approvals/console/",
    r"(crates/(cli|config)|src/cli)/": r"(gateway/first_use|operating/(deploy|maintenance))/",
    r"crates/(core|protocol)/": r"(approvals/rules|compat|jobs/together)/",
    r"(src|crates/audit)/": r"(approvals/webhooks|compat|operating/(capacity|maintenance|replication))/",
    r"sdk/.*/agents/": r"jobs/agents/",
    r"sdk/.*/(celery|temporal|bullmq)": r"jobs/queues/|docs/guides/.*(temporal|bullmq)",
    r"sdk/python/src/ringfence/guard/": r"guard/(python_sdk/|conformance/.*python)",
    r"sdk/python/src/": r"leases/python_client/|operating/sdk_rotation/|jobs/(examples/|workers/.*python)",
    r"sdk/typescript/src/guard/": r"guard/(prisma/|conformance/.*typescript)",
    r"sdk/typescript/src/": r"jobs/workers/.*typescript",
    r"(docs/guides|examples)/": r"(docs|jobs/examples)/",
    r"(cluster|packaging)/": r"operating/(helm|monitoring|packages)/",
}


class Relation(IntEnum):
    """A module's relation to the changes, the closest first."""

    CHANGED = 0
    SAME_AREA = 1
    UNRELATED = 2


def changed_paths(repository: Path, commit: str) -> set[str]:
    """Return the paths that the recent commits up to `commit` have touched."""
    options = ["--format=", "--name-only", "--no-renames", "-z", f"--max-count={RECENT_COMMITS}"]
    command = ["git", "log", *options, commit, "--"]
    log = subprocess.run(command, cwd=repository, capture_output=True, text=True, check=False)
    if log.returncode != 0:
        raise pytest.UsageError(
            f"cannot list the changes; fetch the commit, or correct --order: {log.stderr}"
        )
    return set(log.stdout.split("\0")) - {""}


def order_modules(commit: str, changed: Collection[str], cases: Collection[str]) -> list[str]:
    """Return the modules of these cases, by their relation to the changes and then by the commit's hash.

    Equally related modules of one group stay together, so that they share its servers.
    """
    patterns = [re.compile(f"{ROOT}({pattern})") for pattern in _related_patterns(changed)]
    related = {module_of(case) for case in cases if any(pattern.match(case) for pattern in patterns)}

    def relation(module: str) -> Relation:
        if module in changed:
            return Relation.CHANGED
        return Relation.SAME_AREA if module in related else Relation.UNRELATED

    def shuffle(name: str) -> bytes:
        return hashlib.sha256(f"{commit} {name}".encode()).digest()

    modules = {module_of(case) for case in cases}
    return sorted(modules, key=lambda module: (relation(module), shuffle(group_of(module)), shuffle(module)))


def _related_patterns(changed: Collection[str]) -> set[str]:
    patterns = set()
    for path in changed:
        if path.startswith(ROOT):
            # A helper can affect each module beside it.
            if not Path(path).name.startswith("test_"):
                patterns.add(re.escape(f"{Path(path).relative_to(ROOT).parent}/"))
        elif source := next((source for source in AREAS if re.match(source, path)), None):
            patterns.add(AREAS[source])
    return patterns
