"""Divides each release's tests into suites of at most about a minute."""

from dataclasses import dataclass
from pathlib import Path

from ..releases import RELEASES, Release
from .runners import Result, run_node, run_pytest


@dataclass(frozen=True)
class Suite:
    """Test files by their glob patterns, separated by spaces. `keyword` is pytest's `-k` expression."""

    name: str
    directory: str
    patterns: str
    keyword: str = ""
    # 0.1.0 had no SDKs.
    since: str = "0.1.1"
    until: str = RELEASES[-1].version

    def releases(self) -> list[Release]:
        versions = [release.version for release in RELEASES]
        return RELEASES[versions.index(self.since) : versions.index(self.until) + 1]

    def files(self, tree: Path) -> list[Path]:
        directory = tree / self.directory
        return sorted({file for pattern in self.patterns.split() for file in directory.glob(pattern)})

    def run(self, tree: Path, bin_dir: Path) -> list[Result]:
        files = self.files(tree)
        assert files, f"no file in {self.directory} matches {self.patterns}"
        if self.directory == TYPESCRIPT:
            return [result for file in files for result in run_node(tree, file, bin_dir)]
        keyword = " and ".join(filter(None, [self.keyword, f"not ({SOAKS})"]))
        return run_pytest(tree, [*files, "-k", keyword], bin_dir)


# These paths are in a release's tree. Up to 0.1.7, its tests were not grouped by the manual's parts.
ADDITIONS = "tests/e2e/additions"
CLIENT = "tests/e2e/sdk_python"
CONFORMANCE = "tests/e2e/conformance"
EXAMPLES = "tests/e2e/sdk_examples"
GUARD = "tests/e2e/sdk_guard"
GUIDES = "tests/e2e/docs/guides"
TYPESCRIPT = "sdk/typescript/test"
# Each keyword selects one to three of the conformance services.
ADAPTERS = "django fastapi_sql fastapi python express prisma fastify typescript"
JOB_MODULES = "test_property test_clients test_python test_routes test_steps test_stale test_takeover"
# These cases run thousands of jobs, which exceeds a suite's time limit. The current long suite has them too.
SOAKS = "test_property and long"


def _split(name: str, directory: str, patterns: str, keywords: str, **releases: str) -> list[Suite]:
    """Return a suite for each keyword, and one for the remaining tests. Each test is in exactly one."""
    suites = []
    earlier: list[str] = []
    for keyword in keywords.split():
        expression = " and ".join([*earlier, keyword])
        suites.append(Suite(f"{name}-{keyword}", directory, patterns, expression, **releases))
        earlier.append(f"not {keyword}")
    return [*suites, Suite(f"{name}-other", directory, patterns, " and ".join(earlier), **releases)]


SUITES = [
    Suite("python-once", CLIENT, "test_once*.py"),
    Suite("python-leases", CLIENT, "test_leases.py test_asyncio.py test_jobs.py"),
    Suite("python-api", CLIENT, "test_api.py test_adapters.py test_transparent.py"),
    Suite("python-failures", CLIENT, "test_failures.py test_processes.py"),
    Suite("python-concurrency", CLIENT, "test_concurrency.py", since="0.1.2"),
    Suite("python-assignments", CLIENT, "test_assignments.py test_redeliveries.py", since="0.1.3"),
    Suite("python-retries", CLIENT, "test_retries.py", since="0.1.3"),
    Suite("python-revocations", CLIENT, "test_revocations.py", since="0.1.7"),
    Suite("python-uploads", CLIENT, "test_uploads.py", since="0.1.4"),
    *_split(
        "python-strict", CLIENT, "strict/test_*.py", "test_property test_steps", since="0.1.4", until="0.1.4"
    ),
    *_split("jobs", "tests/e2e/jobs", "test_*.py", JOB_MODULES, since="0.1.5"),
    *_split("agent-jobs", "tests/e2e/agent_jobs", "test_*.py", "test_rule test_adapters", since="0.1.5"),
    Suite("sql-protect", "tests/e2e/protect", "test_*.py", since="0.1.5"),
    *_split("python-protected", GUARD, "protected/test_*.py", "django", since="0.1.5"),
    Suite("python-stacks", GUARD, "differential/test_*.py", since="0.1.6"),
    *_split("together", "tests/e2e/together", "test_*.py", "test_table", since="0.1.6"),
    Suite("habits", "tests/e2e/habits", "test_*.py", since="0.1.7"),
    Suite("queues", "tests/e2e/queues", "test_*.py", since="0.1.7"),
    Suite("python-guard", GUARD, "library/test_*.py"),
    Suite("python-pytest", EXAMPLES, "test_pytest_plugin.py"),
    Suite("python-frameworks", EXAMPLES, "test_frameworks.py", since="0.1.2"),
    Suite("typescript-client", TYPESCRIPT, "*.test.js"),
    Suite("typescript-guard", TYPESCRIPT, "guard/*.test.js"),
    Suite("typescript-prisma", TYPESCRIPT, "guard/prisma.js", since="0.1.2"),
    Suite("typescript-tenants", "tests/e2e/prisma", "test_tenants.py", "(matrix or not long)", since="0.1.6"),
    Suite("rotation", "tests/e2e/sdk_rotation", "test_*.py", since="0.1.3"),
    *_split("services", GUARD, "test_*.py", "fastapi django"),
    *_split("agents", EXAMPLES, "test_agents.py", "langgraph"),
    *_split("conformance", CONFORMANCE, "test_*.py", ADAPTERS, since="0.1.2"),
    *_split("guides", GUIDES, "test_*.py", "guard_python guard_ typescript run_once", since="0.1.2"),
    Suite("guides-types", "tests/e2e/docs", "test_programs.py", since="0.1.2"),
    Suite("guides-fragments", ADDITIONS, "test_fragments.py", until="0.1.1"),
    Suite("readmes", ADDITIONS, "test_readmes.py"),
]
