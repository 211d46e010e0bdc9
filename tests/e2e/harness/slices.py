"""Chooses the `matrix` cases that a commit runs, mostly by the paths that have changed."""

import hashlib
import re
import subprocess
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from itertools import chain, zip_longest
from pathlib import Path

import pytest

ROOT = "tests/e2e/"

# A case that needs more than a few seconds is marked `long` instead.
SLICE_CASES = 30
# The rest is drawn from all cases, because a change can break one that `AREAS` does not relate to it.
RELATED_CASES = 24
# Without a base, a clone cannot tell which commits are new. This covers a large push.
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


def changed_paths(repository: Path, commit: str, base: str | None) -> set[str]:
    """Return the paths that the commits after `base` have touched, or else the recent commits."""
    commits = [f"{base}..{commit}"] if base else [f"--max-count={RECENT_COMMITS}", commit]
    command = ["git", "log", "--format=", "--name-only", "--no-renames", "-z", *commits, "--"]
    log = subprocess.run(command, cwd=repository, capture_output=True, text=True, check=False)
    if log.returncode != 0:
        raise pytest.UsageError(
            f"cannot list the changes; fetch or correct --slice and RINGFENCE_SLICE_BASE: {log.stderr}"
        )
    return set(log.stdout.split("\0")) - {""}


def choose_slice(commit: str, changed: Collection[str], cases: Iterable[str]) -> set[str]:
    """Return the IDs of a commit's cases. The choice does not depend on the order of paths or cases."""
    shuffled = sorted(cases, key=lambda case: _rank(commit, case))
    areas = [
        _by_function(commit, filter(re.compile(f"{ROOT}({pattern})").match, shuffled))
        for pattern in sorted(_related_patterns(changed), key=lambda pattern: _rank(commit, pattern))
    ]
    related = _take_turns(areas)[:RELATED_CASES]

    others = [case for case in _by_function(commit, shuffled) if case not in related]
    return set((related + others)[:SLICE_CASES])


def _related_patterns(changed: Collection[str]) -> set[str]:
    """Return a pattern for each changed area. All changed tests form one, or they would fill the slice."""
    patterns, tests = set(), set()
    for path in changed:
        if path.startswith(ROOT):
            test = Path(path).relative_to(ROOT)
            # A helper can affect each module beside it.
            tests.add(re.escape(f"{test}::" if test.name.startswith("test_") else f"{test.parent}/"))
        elif source := next((source for source in AREAS if re.match(source, path)), None):
            patterns.add(AREAS[source])

    if tests:
        patterns.add("|".join(sorted(tests)))
    return patterns


def _by_function(commit: str, cases: Iterable[str]) -> list[str]:
    """Order cases so that a function with hundreds of parameters does not crowd out one with none."""
    functions = defaultdict(list)
    for case in cases:
        functions[case.partition("[")[0]].append(case)
    return _take_turns([functions[name] for name in sorted(functions, key=lambda name: _rank(commit, name))])


def _take_turns(groups: Sequence[Sequence[str]]) -> list[str]:
    """Return each group's first case, then each one's second, and so on, without duplicates."""
    return list(dict.fromkeys(filter(None, chain.from_iterable(zip_longest(*groups)))))


def _rank(commit: str, name: str) -> bytes:
    return hashlib.sha256(f"{commit} {name}".encode()).digest()
