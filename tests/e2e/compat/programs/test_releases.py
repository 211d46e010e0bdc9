"""Each release's guide programs and examples run unedited, and so do the latest release's assertions.

A test of the release passes, or is listed in `exceptions.py` with the reason.
"""

import pkgutil
import re

import pytest

from . import rust_programs
from .exceptions import EXCEPTIONS, problems
from .moves import follow_moves, sources
from .runners import CLEANUP_TIMEOUT_S, TIMEOUT_S
from .suites import GUIDES, LATEST, PROGRAMS, RUST_GUIDES, TESTS
from .tree import extract

pytestmark = pytest.mark.timeout(TIMEOUT_S + 2 * CLEANUP_TIMEOUT_S)
latest = pytest.mark.parametrize("release", [LATEST], ids=str)


def check(release, suite, tree, bin_dir):
    expected = [each for each in EXCEPTIONS if (each.release, each.suite) == (release.version, suite.name)]
    if found := problems(suite.run(tree, bin_dir), expected):
        pytest.fail("\n".join(found), pytrace=False)


@pytest.mark.parametrize(
    ("release", "suite"),
    [
        pytest.param(*case, id="-".join(key), marks=() if case == (LATEST, GUIDES) else pytest.mark.long)
        for key, case in PROGRAMS.items()
    ],
)
def test_programs_run(release, suite, binaries, tmp_path):
    check(release, suite, extract(release, tmp_path / "tree"), binaries.ringfence.parent)


@latest
def test_rust_programs_run(release, binaries, tmp_path):
    copied = {file: file.read_text() for file in rust_programs.COPY.rglob("*.rs")}
    assert copied == rust_programs.sources(release), "run scripts/write-fixtures with `--only rust`"

    bin_dir = rust_programs.link_binaries(binaries, tmp_path / "bin")
    check(release, RUST_GUIDES, extract(release, tmp_path / "tree"), bin_dir)


@pytest.mark.long
@pytest.mark.parametrize("name", TESTS)
@latest
def test_replay(release, name, binaries, tmp_path):
    tree = extract(release, tmp_path / "tree")
    follow_moves(tree)
    check(release, TESTS[name], tree, binaries.ringfence.parent)


@pytest.mark.matrix
@latest
def test_every_private_module_of_a_replayed_test_is_found(release, tmp_path):
    """This finds in seconds what would fail many replayed suites. After a move, add a row to `MOVED`."""
    tree = extract(release, tmp_path)
    follow_moves(tree)
    text = "".join(file.read_text() for file in sources(tree))

    modules = {*re.findall(r"(?m)^from (ringfence[\w.]*\._[\w.]+) import", text)}
    assert modules
    for module in modules:
        pkgutil.resolve_name(module)
    for module in set(re.findall(r"\.\./dist/([\w/-]+)\.js", text)):
        assert (tree / f"sdk/typescript/dist/{module}.js").exists()


def test_exceptions_name_existing_suites():
    """When a release is recorded, this finds the entries of the tests that are no longer replayed."""
    suites = {*PROGRAMS, *((LATEST.version, name) for name in (*TESTS, RUST_GUIDES.name))}
    assert {(each.release, each.suite) for each in EXCEPTIONS} <= suites
