"""The signals of logrotate and of a service manager, and the readiness notification."""

import os
import signal
import socket
import tempfile
import uuid

import pytest

from gateway.http_support import result
from harness import reserve_port, wait_until

from .cases import cases
from .files import replace
from .metrics import metric
from .restores import next_fence

HARMLESS = (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2, signal.SIGXFSZ, signal.SIGPIPE, signal.SIGCONT)


def test_a_node_survives_signals_and_advises_no_needless_restart(own, node):
    own.start()
    for number in HARMLESS:
        os.kill(node.process.pid, number)
        assert node.get("/readyz").is_success, number
    assert next_fence(own) and metric(node, "log_lines_dropped_total") == 0
    assert node.stop() == 0 and not warnings(node, "restart")


@pytest.mark.matrix
def test_a_gateway_survives_signals(make_agent):
    agent = make_agent()
    for number in HARMLESS:
        os.kill(agent.gateway.process.pid, number)
        assert result(agent.create()) == 201, number
    assert agent.gateway.process.stop() == 0


def warnings(node, word):
    lines = node.log.replace(str(node.data_dir.parent), "").splitlines()
    return [line for line in lines if word in line and ("WARN" in line or "ERROR" in line)]


@pytest.mark.matrix
@pytest.mark.parametrize("change", ["setting", "operator token", "signing key", "typo"])
def test_a_reload_reports_what_it_cannot_apply(own, node, binaries, change):
    own.start()
    if change == "operator token":
        replace(own.directory / "operator.token", uuid.uuid4().hex)
    elif change == "signing key":
        (own.directory / "signing.pem").unlink()
        binaries.cli("cluster", "keygen", own.directory / "signing.pem")
    else:
        node.config["limits.requests" if change == "setting" else "limits.typo"] = 100
        node.write_config()

    os.kill(node.process.pid, signal.SIGHUP)

    word = "typo" if change == "typo" else "restart"
    wait_until("the node warns", lambda: warnings(node, word) or not node.running, 20)
    assert node.running and next_fence(own)


@pytest.fixture
def listen(cleanup):
    """Bind a notification socket, and return it with the variable that names it."""

    def bind(kind="path"):
        manager = cleanup.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        # The path of a socket must be shorter than `tmp_path` can be.
        path = f"{cleanup.enter_context(tempfile.TemporaryDirectory())}/notify"
        manager.bind(path if kind == "path" else f"\0{path}")
        manager.settimeout(20)
        return manager, {"NOTIFY_SOCKET": path if kind == "path" else f"@{path}"}

    return bind


@cases("kind", "path", "abstract")
def test_a_node_is_started_without_a_quorum(make_cluster, listen, kind):
    node = make_cluster(start=False).nodes[0]
    manager, node.env = listen(kind)
    node.start()
    assert b"READY=1" in manager.recv(4096).splitlines()
    os.kill(node.process.pid, signal.SIGHUP)
    assert [node.get(path).status_code for path in ("/healthz", "/readyz")] == [200, 503]


def test_a_gateway_is_started_without_its_cluster(make_agent, listen):
    manager, env = listen()
    gateway = make_agent(env=env | {"RINGFENCE_URL": f"http://127.0.0.1:{reserve_port()}"}).gateway
    assert b"READY=1" in manager.recv(4096).splitlines()
    assert gateway.get("/healthz").is_success


@pytest.mark.matrix
@pytest.mark.parametrize("problem", ["storage", "api.listen", "peer.listen"])
def test_a_failed_start_is_not_reported_as_ready(own, node, listen, cleanup, problem):
    if problem == "storage":
        own.start().close()
        (node.data_dir / "diverged.json").write_text("{}")
    else:
        port = int(node.config[problem].rpartition(":")[2])
        cleanup.enter_context(socket.create_server(("127.0.0.1", port)))
    manager, node.env = listen()
    # The unit restarts a node unless it exits with 2.
    assert node.start().process.wait() == (2 if problem == "storage" else 1)
    manager.setblocking(False)
    with pytest.raises(BlockingIOError):
        while True:
            assert b"READY=1" not in manager.recv(4096)


@pytest.mark.long
def test_a_missing_socket_prevents_no_start(own, node, tmp_path):
    node.env["NOTIFY_SOCKET"] = str(tmp_path / "missing")
    assert next_fence(own.start())
