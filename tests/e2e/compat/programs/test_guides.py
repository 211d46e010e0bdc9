"""The previous release's guide programs run unedited, or fail at their first call with an upgrade step.

That release's own tests start the programs and check their output, with the current libraries and binaries.
"""

import shutil
from pathlib import Path

import pytest

from harness import REPOSITORY

from ..releases import PREVIOUS
from ..tree import extract_with_current_sdks, files
from . import rust_programs
from .removals import REMOVALS, problems
from .runner import run_pytest

GUIDES = "tests/e2e/docs/guides"
RUST = "tests/e2e/docs/test_rust_guides.py"
# The arguments of pytest for each module. `test_harness.py` tests the fixture that runs the programs.
MODULES = {
    **{
        file.stem.removeprefix("test_"): [str(file)]
        for file in map(Path, files(PREVIOUS, GUIDES))
        if file.match("test_*.py") and file.stem != "test_harness"
    },
    "rust_client": [f"{RUST}::test_a_write_under_a_lease"],
    "rust_guard": [
        f"{RUST}::test_a_write_from_before_an_edit_is_rejected",
        f"{RUST}::test_the_agent_reads_again_after_a_persons_edit",
    ],
    "rust_jobs": [
        f"{RUST}::test_a_refund_is_paid_once_despite_an_approval_a_lost_response_and_a_hung_worker"
    ],
    "readmes": ["tests/e2e/additions/test_readmes.py"],
    "quickstart": ["tests/e2e/docs/test_quickstart.py", "-k", "prints_what or takeover_example"],
}


@pytest.fixture
def tree(tmp_path):
    return extract_with_current_sdks(PREVIOUS, tmp_path / "tree")


@pytest.fixture
def run(binaries, tree, tmp_path):
    shutil.copytree(Path(__file__).with_name("additions"), tree / "tests/e2e/additions")
    bin_dir = rust_programs.link_binaries(binaries, tmp_path / "bin")

    def run(arguments, removals=(), **env):
        results = run_pytest(tree, arguments, {"RINGFENCE_BIN_DIR": str(bin_dir), **env})
        if found := problems(results, removals):
            pytest.fail("\n".join(found), pytrace=False)

    return run


@pytest.mark.matrix_except("python", "typescript", "rust_client")
@pytest.mark.parametrize("module", MODULES)
def test_programs_run_or_fail_at_a_removed_call(run, module):
    run(MODULES[module], [removal for removal in REMOVALS if removal.module == module])


@pytest.mark.matrix
def test_programs_that_run_also_pass_the_type_checkers(run):
    pages = {
        f"{module.replace('_', '-')}.md" for module in MODULES.keys() - {each.module for each in REMOVALS}
    }
    test = "tests/e2e/docs/test_programs.py::test_programs_pass_the_type_checkers"
    run([test], RINGFENCE_GUIDES=",".join(pages))


def test_the_changelog_has_the_step_for_each_removed_call():
    changelog = (REPOSITORY / "CHANGELOG.md").read_text()
    steps = changelog.partition(f"### Upgrading from {PREVIOUS}\n")[2].partition("\n## ")[0]
    assert [each for each in REMOVALS if each.module not in MODULES or each.step not in steps] == []


def test_the_rust_programs_are_unedited():
    copied = {file: file.read_text() for file in rust_programs.COPY.rglob("*.rs")}
    assert copied == rust_programs.sources(PREVIOUS), "run scripts/write-fixtures with `--only rust`"
