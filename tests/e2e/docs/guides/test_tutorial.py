"""The programs in docs/guides/tutorial.md, and their versions in Rust and with curl."""

import json
import os
import re
import signal
from contextlib import closing

import pytest

from docs.pages import blocks
from harness import REPOSITORY, LocalCluster, wait_until

from . import runs
from .programs import shows

PAGE = "guides/tutorial.md"


@pytest.fixture
def local_cluster(tmp_path, binaries):
    """Each test kills a node, and expects the tokens of a new cluster."""
    with closing(LocalCluster(tmp_path, binaries, nodes=3)) as cluster:
        yield cluster


def kill_leader(guide, program):
    """Run the command that the program prints."""

    def command():
        assert program.running, program.stdout + program.stderr
        return re.search(r"run: kill -9 (\d+)\n", program.stdout)

    pid = int(wait_until("the program names the leader", command, 120)[1])
    nodes = json.loads((guide.cluster.directory / "cluster.json").read_text())["nodes"]
    [survivor, _] = [node for node in nodes if node["pid"] != pid]
    guide.cluster.url = survivor["api"]
    os.kill(pid, signal.SIGKILL)


@runs("alerts.py", "write_sets.py", "late_write.py", "failover.py")
def test_python(guide):
    guide.alerts()
    guide.run("write_sets.py")
    guide.run("late_write.py")

    failover = guide.start("failover.py")
    kill_leader(guide, failover)
    guide.finish("failover.py", failover, blocks(PAGE, "text")[-1])


@pytest.mark.matrix
@pytest.mark.parametrize("version", ["curl", "rust"])
def test_another_version_prints_the_same(guide, binaries, version):
    guide.alerts()
    guide.env["ALERTS_URL"] = guide.url(8088)
    if version == "curl":
        program = guide.spawn(f"exec bash {REPOSITORY}/examples/guides/curl/tutorial.sh")
    else:
        program = guide.spawn(f"exec {binaries.example('guides')} tutorial")

    kill_leader(guide, program)
    assert program.wait(120) == 0, program.stderr
    shown = "".join(block for block in blocks(PAGE, "text") if "│" not in block)
    assert shows(shown, program.stdout), program.stdout
