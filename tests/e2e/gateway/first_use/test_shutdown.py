"""A clean shutdown logs no error and no warning."""

import re
import signal

import pytest

from gateway.confine.account import CURL
from harness import wait_until

pytestmark = pytest.mark.matrix


def assert_stops_quietly(process, number=signal.SIGTERM, files=()):
    def logs():
        return [process.stderr, *(file.read_text() for file in files)]

    before = logs()
    assert process.stop(number) == 0
    added = "".join(new.removeprefix(old) for old, new in zip(before, logs(), strict=True))
    assert not re.search(r"ERROR|WARN|error:|warning:", added), added


@pytest.mark.parametrize(("nodes", "number"), [(3, signal.SIGINT), (3, signal.SIGTERM), (1, signal.SIGINT)])
def test_up(project, api, nodes, number):
    project.add(f"stripe {api.url}")
    up = project.up(f"--nodes {nodes}")
    project.run(f"ringfence exec -- {CURL} {api.url}/v1/charges")
    files = list(project.directory.glob("ringfence-data/*/node.log"))
    assert len(files) == nodes
    assert_stops_quietly(up, number, files)


@pytest.mark.parametrize("role", ["follower", "leader"])
def test_a_node(make_cluster, role):
    cluster = make_cluster()
    cluster.run().acquire("a/b")
    assert_stops_quietly((cluster.leader() if role == "leader" else cluster.followers()[0]).process)


def test_a_gateway(running):
    gateway = running.start("cd src; exec ringfence gateway")
    url = wait_until("the gateway listens", lambda: re.search(r"listening (\S+)\n", gateway.stdout))[1]
    running.run(f"ringfence exec --gateway {url} -- git ls-remote origin")
    assert_stops_quietly(gateway)
