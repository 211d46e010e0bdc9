"""Each release's SDK tests and guide programs pass unchanged, except for those in `exceptions.py`."""

import pkgutil
import re

import pytest

from ..releases import matrix_since
from .exceptions import EXCEPTIONS, problems
from .moves import sources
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
    files -= set(tree.glob("tests/e2e/sdk_guard/protected/django_*/*"))
    covered = {file for suite in SUITES if release in suite.releases() for file in suite.files(tree)}
    assert files and files <= covered


@matrix_since("0.1.1")
def test_every_private_module_of_a_released_test_is_found(release, tmp_path):
    """After a move, this fails at once, and not only in the long suite. Add a row to `MOVED`."""
    tree = extract(release, tmp_path)
    # The tests in `deploy` are in no suite.
    text = "".join(file.read_text() for file in sources(tree) if "deploy" not in file.parts)

    statements = set(re.findall(r"^from ringfence\b.* import (?:\([^)]*\)|.*)", text, re.MULTILINE))
    assert statements
    for statement in statements:
        if re.search(r"\b_", statement):
            exec(statement, {})
    for name in set(re.findall(r'"(ringfence[\w.]*\._[\w.]+)"', text)):
        pkgutil.resolve_name(name)
    for module in set(re.findall(r"\.\./dist/([\w/-]+)\.js", text)):
        assert (tree / f"sdk/typescript/src/{module}.ts").exists()


def test_exceptions_and_the_ci_selection_name_existing_suites():
    assert {(entry.release, entry.suite) for entry in EXCEPTIONS} | IN_CI <= CASES.keys()
