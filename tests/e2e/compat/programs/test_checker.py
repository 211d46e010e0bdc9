"""The runner and the list of removals let no failure pass unnoticed."""

import pytest

from .removals import Removal, problems
from .runner import Result, run_pytest

PASSED = Result("other", None)
LISTED = Removal("guide", "pay", "no attribute 'pay'", "`pay`")

TESTS = """
import pytest

@pytest.fixture
def server():
    yield
    raise OSError("still running")

def test_passes(): pass
def test_fails(): assert False
def test_is_skipped(): pytest.skip()
def test_teardown(server): pass
"""


@pytest.mark.parametrize(
    ("results", "removals", "problem"),
    [
        ([PASSED, Result("pay", "no attribute 'pay'")], [], "pay failed"),
        ([PASSED, Result("pay", "paid twice")], [LISTED], "pay failed"),
        ([PASSED, Result("pay", None)], [LISTED], "pay does not fail"),
        ([PASSED], [LISTED], "pay does not fail"),
        ([], [], "no test has run"),
    ],
    ids=["unlisted", "other-error", "passed", "not-run", "empty"],
)
def test_problem_is_reported(results, removals, problem):
    assert problems(results, removals)[0].startswith(problem)


def test_listed_failure_is_accepted():
    assert problems([PASSED, Result("pay", "Client has no attribute 'pay'")], [LISTED]) == []


@pytest.mark.matrix
def test_pytest_reports_failed_tests_and_fixtures(tmp_path):
    (tree := tmp_path / "tree").mkdir()
    (tree / "a.py").write_text(TESTS)
    results = run_pytest(tree, ["--disable-plugin-autoload", "--rootdir=.", "a.py"], {})
    passed = {result.test: result.error is None for result in results}
    assert passed == {"test_passes": True, "test_fails": False, "test_teardown": False}
