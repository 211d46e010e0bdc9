"""The fixtures work in a user's project, loaded through the package's entry point."""

import json
import signal
import sys
from pathlib import Path

import pytest

from harness import reserve_port, wait_until
from leases.python_client.support import IDLE

ISOLATION = """
import os, subprocess
import pytest, ringfence

@pytest.fixture(scope="module")
def shared(ringfence_cluster):
    with ringfence_cluster.client().run("shared") as run:
        yield run

def test_leaks_a_lease(shared, ringfence_client):
    run = ringfence.Client().run("leaky")
    run.start()
    run.lease("a/b", ttl=300).acquire()

def test_leaked_lease_is_gone(shared):
    assert os.environ["RINGFENCE_TOKEN"] == "developer"
    with shared.lease("a/b", wait=0):
        pass

def test_child_process(ringfence_client):
    subprocess.run(["ringfence", "cluster", "status"], check=True)

def test_roles(ringfence_cluster):
    assert len(ringfence_cluster.urls) == 3
    assert list(ringfence_cluster.client("approver").approvals()) == []
    env = os.environ | ringfence_cluster.env("admin")
    subprocess.run(["ringfence", "token", "list"], env=env, check=True)
    with pytest.raises(ringfence.ConfigurationError, match="approver"):
        ringfence_cluster.token("aprover")
"""


@pytest.fixture
def start_pytest(tmp_path, binaries, spawn):
    def start(source, *args, **env):
        (tmp_path / "pytest.ini").touch()
        (tmp_path / "test_user.py").write_text(source)
        options = ["--disable-plugin-autoload", "-p", "ringfence", "--basetemp=temp", "--tb=short", *args]
        env = {"PATH": str(binaries.ringfence.parent), **env}
        return spawn(sys.executable, "-m", "pytest", *options, cwd=tmp_path, env=env)

    return start


def running_nodes(directory):
    files = list(directory.rglob("cluster.json"))
    assert files
    nodes = [node for file in files for node in json.loads(file.read_text())["nodes"]]
    return [node for node in nodes if Path(f"/proc/{node['pid']}").exists()]


def test_isolation(start_pytest, tmp_path):
    developer = {"RINGFENCE_URL": f"http://127.0.0.1:{reserve_port()}", "RINGFENCE_TOKEN": "developer"}
    session = start_pytest(ISOLATION, "-o", "ringfence_nodes=3", **developer)
    assert session.wait(300) == 0, session.stdout + session.stderr
    assert "4 passed in" in session.stdout
    assert not running_nodes(tmp_path)


@pytest.mark.matrix
def test_interrupt_stops_the_cluster(start_pytest, tmp_path):
    source = IDLE + "def test(ringfence_client): print('sleeping', flush=True); idle()"
    session = start_pytest(source, "-s")
    wait_until("the test runs", lambda: "sleeping" in session.stdout, 120)
    assert running_nodes(tmp_path)
    assert session.stop(signal.SIGINT) == pytest.ExitCode.INTERRUPTED
    assert not running_nodes(tmp_path)


@pytest.mark.matrix
def test_missing_program_fails_only_the_tests_that_need_it(start_pytest, tmp_path):
    session = start_pytest("def test_a(ringfence_client): pass\ndef test_b(): pass", PATH=str(tmp_path))
    assert session.wait() == 1
    assert "1 passed, 1 error" in session.stdout
    assert "set RINGFENCE_BIN_DIR" in session.stdout


@pytest.mark.matrix
def test_failed_start_reports_the_cause(start_pytest):
    session = start_pytest("def test(ringfence_cluster): pass", "-o", "ringfence_nodes=10")
    assert session.wait() == 1
    assert "--nodes must be from 1 to 9" in session.stdout
