"""The examples of the README and the quickstart print what those pages show."""

import os
import re
import shlex
import shutil
import sys

import pytest

from gateway.collisions.runner import finish
from gateway.first_use.project import Project
from harness import REPOSITORY

from .pages import blocks, read

README, QUICKSTART = "../README.md", "quickstart.md"
INSTALL = "python3 -m venv target/venv && . target/venv/bin/activate\npip install -q ./sdk/python\n"


@pytest.fixture
def clone(tmp_path, binaries, cleanup):
    """A clone after `scripts/run`, which builds `ringfence` but none of the Rust examples."""
    project = Project.create(tmp_path, binaries, cleanup)
    (project.directory / "target/debug").mkdir(parents=True)
    (project.directory / "target/debug/ringfence").symlink_to(binaries.ringfence)
    (project.directory / "examples").symlink_to(REPOSITORY / "examples")
    return project


def start(clone, page, options=""):
    """Start the page's cluster, and return the commands that the page runs on it."""
    up, *commands = blocks(page, "sh")
    clone.up(f"{options} {up.splitlines()[0].removeprefix('scripts/run up')}")
    # first_use/test_repository.py runs the commands for the reader's own repositories.
    return "".join(block for block in commands if "--global" not in block)


def assert_output(clone, page, script):
    # As in a terminal, a rejected write does not end the script.
    shell = clone.start(f"PATH={os.defpath} bash -c {shlex.quote(script)} 2>&1")
    finished = finish(shell, 300)
    output = finished.stdout.strip()
    # The README ends with a rejected write, for which `curl -f` exits with 22.
    assert finished.returncode == (22 if page == README else 0), output

    shown = "".join(block for block in blocks(page, "text") if "┌" not in block).strip()
    assert re.fullmatch(".+".join(map(re.escape, shown.split("…"))), output), output


@pytest.mark.parametrize(
    ("page", "note"),
    [(README, "Do not release."), (QUICKSTART, "Release on Monday.")],
    ids=[README, QUICKSTART],
)
def test_examples_print_what_the_page_shows(clone, page, note):
    script = start(clone, page, "--nodes 1")
    assert INSTALL in script
    assert_output(clone, page, script.replace(f"{INSTALL}python", sys.executable))

    assert clone.run("ringfence exec -- curl -s https://notes.test/plan") == note
    assert "/ui/" in clone.run("ringfence ui")


@pytest.mark.long
def test_the_readme_works_with_three_nodes_and_a_new_virtual_environment(clone):
    for directory in ("sdk/python", "crates/guard/sql"):
        shutil.copytree(REPOSITORY / directory, clone.directory / directory)
    settings = [f"{name}={value}" for name, value in os.environ.items() if name.startswith("PIP_")]
    export = shlex.join(["export", "PIP_DISABLE_PIP_VERSION_CHECK=1", *settings])
    assert_output(clone, README, f"{export}\n{start(clone, README).replace('python3', sys.executable)}")


def code_lines(code):
    return {line.strip() for line in code.splitlines() if not line.startswith("#")} - {"..."}


def test_the_readme_quotes_tested_programs():
    job, service = blocks(README, "python")
    assert code_lines(job) <= code_lines((REPOSITORY / "examples/takeover.py").read_text())
    assert code_lines(service) <= code_lines("".join(blocks("guides/guard-python.md", "python")))


def test_the_readme_quotes_the_benchmark_report():
    report = read("../bench/results/README.md")
    own_rows = "".join(line for line in report.splitlines() if "| ringfence |" in line)
    rows = re.findall(r"(?m)^\| (.+) \| ([\d.,]+).* \| ([\d.]+)(.) \| ([\d.]+). \|$", read(README))
    assert rows
    for load, figure, etcd, times, zookeeper in rows:
        assert f"| {load} | {etcd} {times} | {zookeeper} {times} |" in report
        assert f"| {figure} " in own_rows
