"""Each release's SDK tests and guide programs pass unchanged, except for those in `exceptions.py`."""

import pytest

from ..releases import matrix_since
from .exceptions import EXCEPTIONS, problems
from .runners import CLEANUP_TIMEOUT_S, TIMEOUT_S
from .suites import SUITES
from .tree import extract

CASES = {(release.version, suite.name): (release, suite) for suite in SUITES for release in suite.releases()}
# The oldest SDK tests differ most from the current ones, which CI also runs.
IN_CI = {("0.1.1", "python-once")}


@pytest.mark.timeout(TIMEOUT_S + 2 * CLEANUP_TIMEOUT_S)
@pytest.mark.parametrize(
    ("release", "suite"),
    [
        pytest.param(*case, id="-".join(key), marks=() if key in IN_CI else pytest.mark.long)
        for key, case in CASES.items()
    ],
)
def test_suite_passes(release, suite, binaries, tmp_path):
    tree = extract(release, tmp_path / "tree")
    results = suite.run(tree, binaries.ringfence.parent)
    expected = [
        entry for entry in EXCEPTIONS if (entry.release, entry.suite) == (release.version, suite.name)
    ]
    if found := problems(results, expected):
        pytest.fail("\n".join(found), pytrace=False)


@matrix_since("0.1.1")
def test_every_sdk_test_file_is_in_a_suite(release, tmp_path):
    tree = extract(release, tmp_path)
    files = {*tree.glob("tests/e2e/sdk_*/**/test_*.py"), *tree.glob("sdk/typescript/test/**/*.test.js")}
    # These test how the release's packages were built.
    files -= set(tree.glob("tests/e2e/sdk_packages/*"))
    # Other tests run these through Django's test runner.
    files -= set(tree.glob("tests/e2e/sdk_guard/protected/django_project/*"))
    covered = {file for suite in SUITES if release in suite.releases() for file in suite.files(tree)}
    assert files and files <= covered


def test_exceptions_and_the_ci_selection_name_existing_suites():
    assert {(entry.release, entry.suite) for entry in EXCEPTIONS} | IN_CI <= CASES.keys()
