"""The examples of the README and the quickstart print what those pages show."""

import os
import re
import shlex
import shutil
import sys

import pytest

from gateway.collisions.runner import finish
from gateway.first_use.project import Project
from harness import REPOSITORY, reserve_port

from .guides.programs import shows
from .pages import blocks, read

README, QUICKSTART = "../README.md", "quickstart.md"
INSTALL = "python3 -m venv target/venv && . target/venv/bin/activate\npip install -q ./sdk/python\n"
TUTORIAL = "examples/guides/tutorial"
TAKEOVER = """\
A takes the job with fencing token 3
A adds mail: done
A stalls, and its lease expires within 10 seconds
B takes the job with fencing token 6
A wakes up
A adds chat: rejected with stale_fence
B adds chat: done
B adds pager: done
The service has: mail, chat, pager
"""


@pytest.fixture
def clone(tmp_path, binaries, cleanup):
    """A clone after `scripts/run`, which builds `ringfence` but none of the Rust examples."""
    project = Project.create(tmp_path, binaries, cleanup)
    (project.directory / "target/debug").mkdir(parents=True)
    (project.directory / "target/debug/ringfence").symlink_to(binaries.ringfence)
    shutil.copytree(REPOSITORY / TUTORIAL, project.directory / TUTORIAL)
    return project


def start(clone, page, options=""):
    """Start the page's cluster, and return the commands that the page runs on it."""
    up, *commands = blocks(page, "sh")
    clone.up(f"{options} {up.splitlines()[0].removeprefix('scripts/run up')}")
    # gateway/first_use/test_repository.py runs the commands for the reader's own repositories.
    return "".join(block for block in commands if "--global" not in block)


def run(clone, script):
    """Return the exit code and output of a script. As in a terminal, a rejected write does not end it."""
    port = str(reserve_port())
    helper = clone.directory / TUTORIAL / "alerts.py"
    helper.write_text(helper.read_text().replace("8088", port))

    script = f"trap 'kill $(jobs -p) 2>/dev/null' EXIT\n{script.replace('8088', port)}"
    finished = finish(clone.start(f"PATH={os.defpath} bash -c {shlex.quote(script)} 2>&1"), 300)
    return finished.returncode, finished.stdout


def assert_output(clone, page, script):
    code, output = run(clone, script)
    assert shows("".join(blocks(page, "text")), output), output
    # The README ends with a rejected write, for which `curl -f` exits with 22.
    assert code == (22 if page == README else 0), output


def test_the_readme_prints_what_it_shows(clone):
    script = start(clone, README, "--nodes 1")
    assert INSTALL in script
    assert_output(clone, README, script.replace(INSTALL, "").replace("python ", f"{sys.executable} "))

    assert clone.run("ringfence exec -- curl -s https://notes.test/plan") == "Do not release."
    assert "/ui/" in clone.run("ringfence ui")


def test_the_quickstart_prints_what_it_shows(clone):
    assert_output(clone, QUICKSTART, start(clone, QUICKSTART, "--nodes 1"))


@pytest.mark.matrix
def test_the_takeover_example_finishes_its_job(clone):
    clone.up()
    settings = blocks(README, "sh")[1].splitlines()[0]
    assert run(clone, f"{settings}\n{sys.executable} {REPOSITORY}/examples/takeover.py") == (0, TAKEOVER)


@pytest.mark.long
def test_the_readme_works_with_three_nodes_and_a_new_virtual_environment(clone):
    for directory in ("sdk/python", "crates/guard/sql"):
        shutil.copytree(REPOSITORY / directory, clone.directory / directory)
    settings = [f"{name}={value}" for name, value in os.environ.items() if name.startswith("PIP_")]
    export = shlex.join(["export", "PIP_DISABLE_PIP_VERSION_CHECK=1", *settings])
    assert_output(clone, README, f"{export}\n{start(clone, README).replace('python3', sys.executable)}")


def test_the_tutorial_starts_as_the_readme_does():
    assert blocks(README, "sh")[1].startswith(blocks("guides/tutorial.md", "sh")[1])


def code_lines(code):
    return {line.strip() for line in code.splitlines() if not line.startswith("#")} - {"..."}


def test_the_readme_quotes_tested_programs():
    service, job = blocks(README, "python")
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
    for version in re.findall(r"(?m)^- \*\*(\w+)\*\*: ([\d.]+);", report):
        assert " ".join(version) in read(README)
