"""The examples of the README and the quickstart print what those pages show."""

import os
import re
import shlex
import shutil
import sys

import pytest

from gateway.collisions.runner import finish
from gateway.first_use.project import Project
from gateway.real.support import wait_ready
from harness import REPOSITORY, reserve_port

from .guides.programs import shows
from .pages import blocks, read

README, QUICKSTART = "../README.md", "quickstart.md"
INSTALL = "python3 -m venv target/venv && . target/venv/bin/activate\npip install -q ./sdk/python\n"
UP = "scripts/run up"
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


def commands(page):
    """Return the page's commands. Of a block that starts a cluster, only that line counts."""
    found = [f"{block.splitlines()[0]}\n" if block.startswith(UP) else block for block in blocks(page, "sh")]
    # gateway/first_use/test_repository.py runs the commands for the reader's own repositories.
    return "".join(block for block in found if "--global" not in block)


def run(clone, script):
    """Return the exit code and output of a script. As in a terminal, a rejected write does not end it."""
    port = str(reserve_port())
    helper = clone.directory / TUTORIAL / "alerts.py"
    helper.write_text(helper.read_text().replace("8088", port))

    script = f"trap 'kill $(jobs -p) 2>/dev/null' EXIT\n{script.replace('8088', port)}"
    finished = finish(clone.start(f"PATH={os.defpath} bash -c {shlex.quote(script)} 2>&1"), 300)
    return finished.returncode, finished.stdout


def follow(clone, script, options):
    """Run a script as a reader would, who restarts the cluster and keeps the second terminal's variables."""
    cluster, variables, code, output = None, "", None, ""
    for part in script.split(UP)[1:]:
        arguments, rest = part.split("\n", 1)
        if cluster:
            cluster.stop()
        cluster = clone.up(f"{options} {arguments}")
        if "--sample" in arguments:
            wait_ready(cluster, lambda started=cluster: "listening" in started.stdout)

        code, printed = run(clone, variables + rest)
        output += printed
        variables += "".join(re.findall(r"(?m)^export .*\n", rest))
    return code, output


def assert_output(clone, page, script, options="--nodes 1"):
    code, output = follow(clone, script, options)
    assert shows("".join(blocks(page, "text")), output), output
    # The README ends with a rejected write, for which `curl -f` exits with 22.
    assert code == (22 if page == README else 0), output


def test_the_readme_prints_what_it_shows(clone):
    script = commands(README)
    assert INSTALL in script
    assert_output(clone, README, script.replace(INSTALL, "").replace("python ", f"{sys.executable} "))

    assert clone.run("ringfence exec -- curl -s https://notes.test/plan") == "Do not release."
    assert "/ui/" in clone.run("ringfence ui")


def test_the_quickstart_prints_what_it_shows(clone):
    assert_output(clone, QUICKSTART, commands(QUICKSTART))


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
    script = commands(README).replace(INSTALL, f"{export}\n{INSTALL.replace('python3', sys.executable)}")
    assert_output(clone, README, script, options="")


def test_the_readme_needs_the_sample_store_only_for_the_gateway():
    before, gateway = read(README).split("### The gateway")
    assert "--sample" not in before and f"{UP} --sample" in gateway


def test_the_tutorial_starts_as_the_readme_does():
    assert blocks(README, "sh")[1].startswith(blocks("guides/tutorial.md", "sh")[1])


def code_lines(code):
    return {line.strip() for line in code.splitlines() if not line.startswith("#")} - {"..."}


def test_the_readme_quotes_tested_programs():
    service, agent, job = blocks(README, "python")
    assert code_lines(job) <= code_lines((REPOSITORY / "examples/takeover.py").read_text())
    assert code_lines(service + agent) <= code_lines("".join(blocks("guides/guard-python.md", "python")))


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
