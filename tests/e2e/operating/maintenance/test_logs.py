"""Nothing that happens to a log stops a process."""

import json
import os
import signal
from contextlib import closing

import pytest

from approvals.rules.tenant import Run
from gateway.http_support import SECRET, Agent, result, tracker_config
from gateway.presets.exec_support import SITE, Session, api_config, is_alive
from gateway.tools.hosts import OK, code
from gateway.tools.relay import Relay
from harness import Api, reserve_port, wait_until
from harness.api import HTTP
from harness.gateway import Gateway

from .cases import cases
from .metrics import metric
from .restores import next_fence
from .sinks import CLOSED, FULL, LIMITED, STALLED, Sink

LEASE_LOST = 3
DROPPED = "log_lines_dropped_total"
VERBOSE = {"RINGFENCE_LOG": "debug"}


@pytest.fixture
def make_sink(tmp_path, binaries, cleanup):
    return lambda *args: cleanup.enter_context(closing(Sink(tmp_path / "sink", binaries, *args)))


@cases("kind", FULL, CLOSED, STALLED, LIMITED)
def test_a_node_serves_and_stops_cleanly(own, node, make_sink, kind):
    node.binaries = make_sink(kind, 1, 2).binaries
    assert next_fence(own.start()) < next_fence(own)
    if kind != STALLED:
        wait_until("lines are counted", lambda: metric(node, DROPPED), 20)
    assert node.stop() == 0


@cases("kind", CLOSED, FULL, STALLED, LIMITED)
def test_a_gateway_serves_and_stops_cleanly(cluster, tenant, upstream, make_sink, spawn, tmp_path, kind):
    address = f"127.0.0.1:{reserve_port()}"
    config = tracker_config(upstream.url, top=f'listen = "{address}"')
    gateway = Gateway(tmp_path / "gateway", cluster, config, {"secret": SECRET}, tenant.name)
    gateway.url, program = f"http://{address}", make_sink(kind, 1, 2).binaries.ringfence
    process = spawn(program, "gateway", "--config", gateway.config_file, env=gateway.env | VERBOSE)
    wait_until("the gateway listens", lambda: not process.running or gateway.get("/healthz").is_success, 20)
    assert process.running, process.wait()

    assert result(Agent(tenant, gateway, Run(tenant).acquire("tickets/ops/**")).create()) == 201
    if kind != STALLED:
        wait_until("lines are counted", lambda: metric(gateway, DROPPED), 20)
    assert process.stop() == 0


@pytest.mark.matrix
def test_a_log_reports_its_gap_after_it_is_truncated(own, node, make_sink):
    sink = make_sink(LIMITED, 2)
    node.binaries = sink.binaries
    own.start()
    wait_until("lines are counted", lambda: metric(node, DROPPED), 20)
    os.truncate(sink.file, 0)
    assert node.stop() == 0
    assert "dropped" in sink.file.read_text()


@pytest.mark.long
def test_a_stalled_log_overflows_and_then_reports_its_gap(own, node, make_sink):
    sink = make_sink(STALLED, 2)
    node.binaries, node.env = sink.binaries, {"RINGFENCE_LOG": "trace"}
    own.start()
    wait_until("the queue overflows", lambda: next_fence(own) and metric(node, DROPPED), 120)
    wait_until("the gap is reported", lambda: next_fence(own) and "log lines" in sink.drain())


@cases("kind", FULL, STALLED, CLOSED)
def test_a_startup_error_keeps_its_exit_code(node, make_sink, kind):
    sink = make_sink(kind, 1, 2)
    node.binaries, node.config["node.typo"] = sink.binaries, 1
    assert node.start().process.wait() == 2


@pytest.mark.matrix
@pytest.mark.parametrize("kind", [CLOSED, FULL, STALLED, LIMITED])
def test_up_keeps_its_cluster(make_sink, spawn, tmp_path, kind):
    directory = tmp_path / "local"
    program = make_sink(kind, 1, 2).binaries.ringfence
    up = spawn(program, "up", "--nodes", 1, "--port", 0, "--dir", directory, "--sample")
    files = [directory / name for name in ("cluster.json", "gateway.url")]
    wait_until("`up` is ready", lambda: not up.running or all(file.exists() for file in files), 30)
    assert up.running, up.wait()
    described = json.loads(files[0].read_text())

    Api([described["nodes"][0]["api"]], described["tokens"]["orchestrator"]).call(
        "POST", "/v1/runs", {"name": "a"}
    )
    assert HTTP.get(f"{files[1].read_text().strip()}/readyz").is_success
    assert up.running and up.stop() == 0


def exit_code(process, sink):
    """A command waits until its last lines are read, because they are its result."""

    def has_exited():
        sink.drain()
        return not process.running

    wait_until("the process has exited", has_exited)
    return process.wait()


@pytest.fixture
def start_session(cluster, tenant, spawn, tmp_path):
    def start(sink, *words):
        env = cluster.cli_env(tenant.orchestrator.token) | VERBOSE | {"HOME": str(tmp_path)}

        def launch(_, command):
            return spawn(sink.binaries.ringfence, *words, "--scope", "ops/files/**", "--", *command, env=env)

        return Session(launch, tmp_path, None)

    return start


@pytest.mark.matrix
@pytest.mark.parametrize("kind", [STALLED, CLOSED, FULL, LIMITED])
def test_exec_keeps_serving_its_command(make_gateway, upstream, tenant, make_sink, start_session, kind):
    gateway = make_gateway(api_config(upstream.url), {"secret": SECRET})
    sink = make_sink(kind, 1, 2)
    session = start_session(sink, "exec", "--gateway", gateway.url)
    # `exec` prints a line about each rejection.
    assert session.put(f"{SITE}/other/files/a").status == 403
    assert session.put().status == 200
    os.kill(session.pid, signal.SIGKILL)
    wait_until("the lease is released", lambda: tenant.auditor.items("/v1/leases", state="ended"))
    assert exit_code(session.process, sink) == 128 + signal.SIGKILL


@pytest.mark.matrix
def test_a_signal_ends_the_wait_for_a_stalled_log(tenant, make_sink, start_session, cleanup):
    session = start_session(make_sink(STALLED, 2), "lease", "exec")
    cleanup.callback(session.process.kill)
    os.kill(session.process.pid, signal.SIGTERM)
    assert session.process.wait(30) != 0 and tenant.auditor.items("/v1/leases", state="ended")


@cases("kind", FULL, CLOSED, STALLED, LIMITED)
def test_lease_exec_still_ends_its_command_when_the_lease_is_lost(tenant, make_sink, start_session, kind):
    sink = make_sink(kind, 1, 2)
    session = start_session(sink, "lease", "exec")
    [lease] = tenant.auditor.items("/v1/leases", state="held")
    tenant.admin.call("POST", f"/v1/leases/{lease['id']}/revoke", {"reason": "test", "fence": lease["fence"]})
    wait_until("the command has ended", lambda: not is_alive(session.pid))
    assert exit_code(session.process, sink) == LEASE_LOST


@pytest.mark.matrix
@pytest.mark.parametrize("kind", [CLOSED, FULL, STALLED, LIMITED])
def test_mcp_keeps_serving_its_host(make_gateway, make_mock, cluster, tenant, make_sink, cleanup, kind):
    gateway = make_gateway(make_mock("json modern").table())
    env = cluster.cli_env(tenant.orchestrator.token) | VERBOSE
    relay = Relay(make_sink(kind, 2).binaries, env, ["--gateway", gateway.url], False)
    cleanup.callback(relay.close)
    assert code(relay.use("write", path="a")) == OK
    assert relay.disconnect() == 0
    assert tenant.orchestrator.items("/v1/runs", state="active") == []
