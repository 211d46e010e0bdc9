"""A gateway reports an MCP server that cannot start, and keeps trying."""

import pytest

from gateway.http_support import SECRET, tracker_config
from gateway.tools.support import is_alive
from harness import wait_until

from .cases import cases
from .doctor import Doctor
from .metrics import metric


@pytest.fixture
def server(make_mock):
    """A server that exits at once while its directory has the file `broken`."""
    mock = make_mock()
    (broken := mock.directory / "broken").touch()
    mock.command = ["/bin/sh", "-c", 'test ! -e "$0" && exec "$@"', str(broken), *mock.command]
    return mock


def wait_for_gauge(gateway, value):
    wait_until(
        f"the gauge is {value}",
        lambda: metric(gateway, "gateway_mcp_server_up", upstream="notes") == value,
        30,
    )


@cases("is_alone", True, False)
def test_a_failed_start_is_reported(server, make_gateway, upstream, cluster, tenant, is_alone):
    other = "" if is_alone else tracker_config(upstream.url)
    gateway = make_gateway(server.table() + other, {"secret": SECRET})
    wait_for_gauge(gateway, 0)
    Doctor.of(cluster, RINGFENCE_TOKEN=tenant.auditor.token).wait("gateways", "fail", "notes")
    readiness = gateway.get("/readyz")
    assert readiness.status_code == (503 if is_alone else 200) and "notes" in readiness.text


@pytest.mark.long
@pytest.mark.parametrize("remedy", ["repaired", "removed"])
def test_the_report_ends_without_a_call(server, make_gateway, upstream, cluster, tenant, remedy):
    gateway = make_gateway(server.table(), {"secret": SECRET})
    wait_for_gauge(gateway, 0)
    if remedy == "repaired":
        (server.directory / "broken").unlink()
    else:
        gateway.configure(tracker_config(upstream.url))
    wait_for_gauge(gateway, 1)
    Doctor.of(cluster, RINGFENCE_TOKEN=tenant.auditor.token).wait("gateways", "ok")
    assert gateway.get("/readyz").text == "ok\n"


@cases("problem", "exits", "is missing")
def test_check_starts_the_program_and_stops_it_again(server, binaries, tmp_path, problem):
    def check():
        (file := tmp_path / "gateway.toml").write_text(f'listen = "127.0.0.1:0"\n{server.table()}')
        result = binaries.cli("gateway", "check", "--config", file)
        return result.stdout + result.stderr

    if problem == "is missing":
        server.command[0] = str(tmp_path / "absent")
    assert "notes: the MCP server cannot start" in check()

    del server.command[:4]
    assert "cannot start" not in check()
    [pid] = server.pids
    wait_until("the program has ended", lambda: not is_alive(pid), 20)
    assert server.calls == []
