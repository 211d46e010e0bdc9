"""The suites that run a release's programs, and those that replay the latest release's tests."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from ..releases import RELEASES, releases_since
from .runners import Result, run_node, run_pytest
from .tree import files

LATEST = RELEASES[-1]
TYPESCRIPT = "sdk/typescript/test"


@dataclass(frozen=True)
class Suite:
    """Test files by their glob patterns in a release's tree, and further options of pytest."""

    name: str
    patterns: Sequence[str]
    options: Sequence[str] = ()

    def run(self, tree: Path, bin_dir: Path) -> list[Result]:
        found = sorted({file for pattern in self.patterns for file in tree.glob(pattern)})
        assert found, f"no file matches {self.patterns}"
        if found[0].is_relative_to(tree / TYPESCRIPT):
            return [result for file in found for result in run_node(tree, file, bin_dir)]
        return run_pytest(tree, [*found, *self.options], bin_dir)


# `test_harness.py` tests the fixture that runs the programs.
_GUIDES, _NO_HARNESS = ["tests/e2e/docs/guides/test_*.py"], ["-k", "not test_harness"]
# The cases that the release itself ran on every commit.
GUIDES = Suite("guides", _GUIDES, [*_NO_HARNESS, "-m", "not long"])
RUST_GUIDES = Suite(
    "guides-rust",
    ["tests/e2e/docs/test_rust_guides.py", "tests/e2e/docs/guides/test_tutorial.py"],
    ["-k", "rust"],
)
# Up to 0.1.7, the tests were not grouped by the manual's parts.
_AGENTS = ["tests/e2e/sdk_examples/test_*.py", "tests/e2e/jobs/examples/test_*.py"]
_SERVICES = ["tests/e2e/sdk_guard/test_*.py", "tests/e2e/guard/python_sdk/test_*.py"]

_READMES, _QUICKSTART = "tests/e2e/additions/test_readmes.py", "tests/e2e/docs/test_quickstart.py"
# From 0.1.8, the README does not show the output of `takeover.py`, and the release's own test has it.
_OWN_TAKEOVER = ["-k", "(test_readmes and not test_takeover) or prints_what or takeover_example"]

# A release's own tests start its programs and check their output. 0.1.0 had no SDKs.
PROGRAMS = {
    (release.version, suite.name): (release, suite)
    for suite, releases in [
        (GUIDES, [LATEST]),
        (Suite("guides-long", _GUIDES, [*_NO_HARNESS, "-m", "long"]), [LATEST]),
        (Suite("guides", _GUIDES, _NO_HARNESS), releases_since("0.1.2")[:-1]),
        (Suite("guides-types", ["tests/e2e/docs/test_programs.py"]), releases_since("0.1.2")),
        (Suite("guides-fragments", ["tests/e2e/additions/test_fragments.py"]), releases_since("0.1.1")[:1]),
        (
            Suite("readmes", [_READMES]),
            [each for each in RELEASES[1:] if each not in releases_since("0.1.8")],
        ),
        (Suite("readmes", [_READMES, _QUICKSTART], _OWN_TAKEOVER), releases_since("0.1.8")),
        (Suite("example-agents", _AGENTS), releases_since("0.1.1")),
        (Suite("example-services", _SERVICES), releases_since("0.1.1")),
    ]
    for release in releases
}

# The directories whose tests use the SDKs, the guards or the API. Each subdirectory is a suite.
REPLAYED = [
    "sdk/python/tests",
    *(
        f"tests/e2e/{name}"
        for name in ("leases", "guard", "jobs", "approvals/rules", "operating/sdk_rotation")
    ),
]
NOT_REPLAYED = {
    "tests/e2e/guard/applications": "It installs whole applications.",
    "tests/e2e/guard/applications/python": "It installs whole applications.",
    "tests/e2e/guard/python_sdk": "It is the suite `example-services`.",
    "tests/e2e/guard/python_sdk/protected/django_project": "Its parent runs it with Django's test runner.",
    "tests/e2e/guard/python_sdk/protected/django_shop": "Its parent runs it with Django's test runner.",
    "tests/e2e/jobs/examples": "It is the suite `example-agents`.",
}
# This leaves out the soaks, and the cases that need more tools than CI has.
_SHORT = ["-m", "matrix or not long"]


def _replayed_suites() -> list[Suite]:
    paths = [Path(path) for area in REPLAYED for path in files(LATEST, area)]
    directories = {str(path.parent) for path in paths if path.match("test_*.py")} - NOT_REPLAYED.keys()
    return [
        *(
            Suite(each.removeprefix("tests/e2e/"), [f"{each}/test_*.py"], _SHORT)
            for each in sorted(directories)
        ),
        Suite("sdk/typescript", [f"{TYPESCRIPT}/*.test.js"]),
        Suite("sdk/typescript/guard", [f"{TYPESCRIPT}/guard/*.test.js"]),
    ]


TESTS = {suite.name: suite for suite in _replayed_suites()}
