"""The runners and the list of exceptions let no failure pass unnoticed."""

import pytest

from .exceptions import ExpectedFailure, problems
from .moves import follow_moves
from .runners import Result, run_node, run_pytest

PASSED = Result("other", None)
LISTED = ExpectedFailure("0.1.1", "suite", "pay", "paid twice", "reason")

PYTHON_TESTS = """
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
NODE_TESTS = """
import { after, describe, it } from "node:test";
describe("a", () => {
  it("passes", () => {});
  it("fails", () => { throw new Error("paid twice"); });
  it.skip("is skipped", () => {});
});
describe("b", () => {
  after(() => { throw new Error("still running"); });
  it("passes", () => {});
});
"""


@pytest.mark.parametrize(
    ("results", "expected", "problem"),
    [
        ([PASSED, Result("pay", "paid twice")], [], "pay failed"),
        ([PASSED, Result("pay", "timed out")], [LISTED], "pay failed"),
        ([PASSED, Result("pay", None)], [LISTED], "pay no longer fails"),
        ([PASSED], [LISTED], "pay no longer fails"),
        ([], [], "no test passed"),
    ],
    ids=["unlisted", "other-error", "fixed", "not-run", "empty"],
)
def test_problem_is_reported(results, expected, problem):
    assert problems(results, expected)[0].startswith(problem)


def test_listed_failure_is_accepted():
    assert problems([PASSED, Result("pay", "Error: paid twice")], [LISTED]) == []


def test_pytest_reports_failed_tests_and_fixtures(tmp_path):
    (tree := tmp_path / "tree").mkdir()
    (tree / "a.py").write_text(PYTHON_TESTS)
    results = run_pytest(tree, ["--disable-plugin-autoload", "--rootdir=.", "a.py"], tmp_path)
    passed = {result.test: result.error is None for result in results}
    assert passed == {"a.test_passes": True, "a.test_fails": False, "a.test_teardown": False}


def node(tree, source):
    (tree / "sdk/typescript").mkdir(parents=True)
    (tree / "tests.mjs").write_text(source)
    return run_node(tree, tree / "tests.mjs", tree)


def test_node_reports_failed_tests_and_hooks(tmp_path):
    assert node(tmp_path, NODE_TESTS) == [
        Result("a > passes", None),
        Result("a > fails", "Error: paid twice"),
        Result("b > passes", None),
        Result("b", "Error: still running"),
    ]


def test_early_exit_of_node_is_a_failure(tmp_path):
    with pytest.raises(AssertionError, match="did not complete"):
        node(tmp_path, NODE_TESTS + 'it("exits", () => process.exit(0));')


def test_a_move_changes_whole_module_paths_in_tests_only(tmp_path):
    source = "from ringfence._log import a\nfrom ringfence._logic import b\n"
    test, example = tmp_path / "tests/e2e/test_a.py", tmp_path / "examples/a.py"
    for file in (test, example):
        file.parent.mkdir(parents=True)
        file.write_text(source)

    follow_moves(tmp_path, {"ringfence._log": "ringfence._common.log"})
    assert test.read_text() == "from ringfence._common.log import a\nfrom ringfence._logic import b\n"
    assert example.read_text() == source
