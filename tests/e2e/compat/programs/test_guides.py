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
    "rust_jobs": [f"{RUST}::test_a_duplicate_a_takeover_an_edit_and_an_approval"],
    "readmes": ["tests/e2e/additions/test_readmes.py"],
    "quickstart": ["tests/e2e/docs/test_quickstart.py", "-k", "prints_what or takeover_example"],
}


@pytest.fixture
def tree(tmp_path):
    tree = extract_with_current_sdks(PREVIOUS, tmp_path / "tree")
    # The current SDK's compiler is in another package.
    file = tree / GUIDES / "compilers.py"
    file.write_text(file.read_text().replace("node_modules/typescript/bin/tsc", "node_modules/.bin/tsc"))
    return tree


@pytest.fixture
def run(binaries, tree, tmp_path):
    shutil.copytree(Path(__file__).with_name("additions"), tree / "tests/e2e/additions")
    bin_dir = rust_programs.link_binaries(binaries, tmp_path / "bin")

    def run(arguments, removals=(), **env):
        results = run_pytest(tree, arguments, {"RINGFENCE_BIN_DIR": str(bin_dir), **env})
        if found := problems(results, removals):
            pytest.fail("\n".join(found), pytrace=False)

    return run


@pytest.mark.matrix_except("python", "typescript", "rust_client", "superseded")
@pytest.mark.parametrize("module", MODULES)
def test_programs_run_or_fail_at_a_removed_call(run, tree, module):
    if module == "agent_jobs":
        # These agents call the service of another guide, which gets its upgrade step so that they can run.
        page = tree / "docs/guides/guard-python.md"
        page.write_text(page.read_text().replace(", commits=True", ""))
    if module in ("python", "typescript"):
        # The gateway that these programs call gets its upgrade step.
        file, section = tree / MODULES[module][0], "[upstreams.billing]\n"
        file.write_text(file.read_text().replace(section, f'{section}mode = "explicit"\n'))
    if module == "walkthrough":
        # The program prints its approval's command, which now names the route.
        page, body = tree / "docs/guides/walkthrough.md", '{"destinations":["pager"],"severity":"high"}'
        command = f'command: {{"body":{body},"route":"PUT notification-policies"}}'
        page.write_text(page.read_text().replace(f"command: {body}", command))
    if module == "planning":
        # The failed program's runs can end by themselves while the test's cleanup revokes them.
        file = tree / GUIDES / "cluster.py"
        file.write_text(
            file.read_text().replace('admin.call("POST", f"/v1/runs/', 'admin.send("POST", f"/v1/runs/')
        )
    run(MODULES[module], [removal for removal in REMOVALS if removal.module == module])


@pytest.mark.matrix
def test_programs_that_run_also_pass_the_type_checkers(run):
    pages = {
        f"{module.replace('_', '-')}.md" for module in MODULES.keys() - {each.module for each in REMOVALS}
    }
    test = "tests/e2e/docs/test_programs.py::test_programs_pass_the_type_checkers"
    run([test], RINGFENCE_GUIDES=",".join(pages))


@pytest.mark.parametrize("removal", REMOVALS, ids=lambda removal: removal.test)
def test_the_changelog_has_the_step_for_a_removed_call(removal):
    changelog = (REPOSITORY / "CHANGELOG.md").read_text()
    steps = changelog.partition(f"### Upgrading from {PREVIOUS}\n")[2].partition("\n## ")[0]
    assert removal.module in MODULES and removal.step in steps


def test_the_rust_programs_are_unedited():
    copied = {file: file.read_text() for file in rust_programs.COPY.rglob("*.rs")}
    assert copied == rust_programs.sources(PREVIOUS), "run scripts/write-fixtures with `--only rust`"
