"""The life of a server on standard I/O: its environment, its faults, reloads and the gateway's exit."""

import json
import os
import shlex
import signal

import pytest

from harness import holds_for, wait_until
from harness.selection import first_in_ci

from ..http_support import SECRET
from .hosts import OK, code, text
from .mock_server import Step
from .support import HOLD, UNKNOWN, is_alive, returns, tool_table

SECRET_FILES = 'mcp.secret_files = { TOKEN = "secret" }'


@pytest.fixture
def make_mock(make_mock):
    """All runs use one child here. test_sessions.py covers the children of single runs."""

    def make(*args, **settings):
        mock = make_mock(*args, **settings)
        mock.is_shared = True
        return mock

    return make


def wait_until_gone(*pids):
    wait_until("the processes have ended", lambda: not any(map(is_alive, pids)), 10)


def test_a_child_killed_in_a_call_is_restarted_and_not_sent_the_call_again(make_site, background):
    site = make_site()
    host = site.raw()
    site.server.script(HOLD)
    pending = background.submit(host.call, "write", path="a")
    # The child records the call first. Killed then, it would leave the step to its successor.
    wait_until("the child holds the call", lambda: list(site.server.directory.glob("*.taken")))
    os.kill(site.server.wait_for()["pid"], signal.SIGKILL)
    assert code(pending.result()) == UNKNOWN and "SIGKILL" in text(pending.result())
    assert (code(host.call("write", path="a")), code(host.call("write", path="b"))) == (UNKNOWN, OK)
    assert [call["pid"] for call in site.server.calls] == site.server.pids
    assert (site.server.arguments, site.states()) == (
        [{"path": "a"}, {"path": "b"}],
        ["unknown", "succeeded"],
    )
    assert site.operations()[0]["detail"] == "the MCP server gave no conclusive result"


@pytest.mark.matrix
def test_a_child_that_dies_fails_all_of_its_calls(make_site, background):
    site = make_site()
    site.server.script(HOLD, HOLD, Step(fault="exit"))
    write = background.submit(site.raw().call, "write", path="a")
    read = background.submit(site.raw().call, "read", path="b")
    site.server.wait_for(2)
    assert code(site.raw().call("write", path="c")) == code(write.result()) == UNKNOWN
    assert code(read.result()) == "busy" and "exit status: 3" in text(read.result())
    assert len(site.server.calls) == 3


@pytest.mark.matrix
def test_a_child_that_dies_between_calls_costs_no_write(make_site):
    site = make_site()
    os.kill(site.server.wait_for(event="start")["pid"], signal.SIGKILL)
    wait_until("the exit is logged", lambda: "exited" in site.gateway.log)
    host = site.raw()
    wait_until("the child is back", lambda: code(host.call("write", path="a")) == OK, 10)
    assert (len(site.server.calls), site.states()) == (1, ["succeeded"])


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("step", "cause"),
    [
        (Step(fault="endless text"), "something other than JSON"),
        (Step(fault="endless line"), "limits.response_bytes"),
        (Step(fault="endless notifications"), "limits.response_bytes"),
        (Step(fault="endless stderr"), "time"),
        (Step(fault="silence"), "time"),
        (Step(fault="silence", stdout="Traceback (most recent call last):"), "something other than JSON"),
        (Step(fault="silence", stdout='{"jsonrpc":"2.0","id":'), "something other than JSON"),
        (Step(fault="close"), "the gateway's log has its output"),
        (Step(fault="exit"), "exit status: 3"),
    ],
    ids=lambda value: f"{value.fault} {value.stdout[:9]}".strip() if isinstance(value, Step) else "",
)
def test_a_faulty_child_gives_a_clear_error_and_harms_no_other_upstream(
    make_site, make_mock, background, step, cause
):
    healthy = make_mock()
    top = "limits.response_bytes = 4000000"
    site = make_site(write="timeout_ms = 2000", top=top, more=healthy.table(name="other"))
    host, neighbour = site.raw(), site.raw(upstream="other")
    site.server.script(step)
    pending = background.submit(host.call, "write", path="a")
    site.server.wait_for()
    assert code(neighbour.call("write", path="a")) == OK
    assert cause != "time" or not pending.done()
    assert code(pending.result()) == UNKNOWN and cause in text(pending.result()).split("Cause:")[1]
    assert code(neighbour.call("write", path="a")) == code(host.call("write", path="b")) == OK
    assert (len(site.server.calls), len(healthy.pids)) == (2, 1)
    assert len(site.gateway.log) < 200_000


def test_the_late_result_of_a_write_reaches_no_other_call(make_site):
    site = make_site(write="timeout_ms = 1000")
    host = site.raw()
    site.server.script(Step(hold=True, result=returns("late").result))
    assert "timed out" in text(host.call("write", path="a"))
    site.server.release()
    assert text(host.call("read", path="a")).startswith("done") and site.states() == ["unknown"]


@pytest.mark.matrix
def test_a_child_that_stops_reading_is_replaced(make_site, make_mock, background):
    site = make_site(write="timeout_ms = 2000", more=make_mock().table(name="other"))
    host = site.raw()
    site.server.script(Step(blocks=True, hold=True))
    assert code(host.call("write", path="a")) == UNKNOWN
    pending = background.submit(host.call, "write", path="b")
    assert code(site.raw(upstream="other").call("write", path="a")) == OK and not pending.done()
    assert code(pending.result()) == OK
    assert [call["pid"] for call in site.server.calls] == site.server.pids
    assert not is_alive(site.server.pids[0])


@pytest.mark.matrix
def test_a_busy_child_with_one_thread_is_not_replaced(make_site, background):
    site = make_site()
    site.server.script(Step(blocks=True, hold=True))
    write = background.submit(site.raw().call, "write", path="a")
    site.server.wait_for()
    listing = background.submit(site.raw().tools)
    holds_for("the write waits", lambda: not write.done(), 11)
    site.server.release()
    assert (code(write.result()), len(site.server.pids)) == (OK, 1) and "write" in listing.result()


@pytest.mark.matrix
def test_a_slow_start_fails_only_at_its_timeout_and_delays_no_other_upstream(
    make_site, make_mock, background
):
    slow = make_mock(holds_start=True)
    limits = {"patient": 600_000, "hasty": 1000}
    site = make_site(
        more="".join(slow.table(f"mcp.start_timeout_ms = {ms}", name=name) for name, ms in limits.items())
    )
    pending = background.submit(site.raw(upstream="patient", modern=True).call, "write", path="a")
    response = site.raw(upstream="hasty").call("write", path="a")
    assert code(response) == "busy" and "mcp.start_timeout_ms" in text(response)
    assert code(site.raw().call("write", path="a")) == OK and not pending.done()
    slow.release()
    assert (code(pending.result()), site.states()) == (OK, ["succeeded"] * 2)


@pytest.mark.matrix
def test_banners_and_standard_error_are_logged_and_do_not_disturb_a_call(make_site, make_mock):
    site = make_site(make_mock(banner="Notes server 1.0 is ready"))
    site.server.script(Step(stdout="debug: saving", stderr="warning: low disk"))
    assert code(site.raw().call("write", path="a")) == OK
    lines = ("Notes server 1.0 is ready", "debug: saving", "warning: low disk")
    wait_until("the output is logged", lambda: all(line in site.gateway.log for line in lines), 10)


@pytest.mark.matrix
def test_a_child_that_cannot_start_is_reported_and_tried_again(make_site, make_mock):
    missing = '[upstreams.missing]\nmcp.command = ["./no-such-server"]\n'
    site = make_site(make_mock(crash="no database"), more=missing + tool_table("missing", "write", "m/all"))
    host, response = site.raw(), site.raw(upstream="missing").call("write")
    assert "no-such-server" in text(response) and "mcp.command" in text(response)
    for response in (host.request("tools/list"), *(host.call("write", path="a") for _ in range(20))):
        assert "exit status: 1" in text(response) and "no database" not in text(response)
    assert len(site.server.pids) < 10 and site.operations() == [] and "no database" in site.gateway.log
    site.server.update(crash=None)
    wait_until("the child starts", lambda: code(host.call("write", path="a")) == OK, 10)


def test_one_child_starts_with_the_gateway_and_serves_all_runs_at_once(make_site, background):
    site = make_site()
    site.server.wait_for(event="tools/list")
    site.server.script(HOLD)
    held = background.submit(site.raw().call, "write", path="a")
    site.server.wait_for()
    assert code(site.raw().call("write", path="b")) == OK and not held.done()
    site.server.release()
    assert (code(held.result()), len(site.server.pids)) == (OK, 1)


def test_a_child_gets_only_the_path_and_its_configured_variables(make_site):
    options = f'mcp.env = {{ MODE = "a b" }}\n{SECRET_FILES}'
    site = make_site(options=options, files={"secret": f"{SECRET}\n"}, env={"CLOUD_KEY": "inherited"})
    start = site.server.wait_for(event="start")
    # Python sets this variable itself if it has no locale.
    start["environment"].pop("LC_CTYPE", None)
    assert start["environment"] == {"PATH": os.environ["PATH"], "MODE": "a b", "TOKEN": SECRET}
    assert start["directory"] == str(site.gateway.directory)
    assert os.getpgid(start["pid"]) == start["pid"]


def test_a_relative_program_is_found_in_the_configured_directory(make_site, make_mock):
    mock = make_mock()
    (script := mock.directory / "serve").write_text(f"#!/bin/sh\nexec {shlex.join(mock.command)}\n")
    script.chmod(0o700)
    mock.command = ["./serve"]
    site = make_site(mock, f'mcp.directory = "../{mock.directory.name}"')
    assert code(site.raw().call("write", path="a")) == OK
    assert mock.events("start")[0]["directory"] == str(mock.directory)


@pytest.mark.matrix
def test_a_reload_keeps_a_child_whose_program_is_unchanged(make_site):
    site = make_site()
    host = site.raw()
    assert "unlisted" not in host.tools()
    site.gateway.configure(site.server.table("settle_ms = 900") + tool_table("notes", "unlisted", "notes/u"))
    wait_until("the tool is offered", lambda: "unlisted" in host.tools())
    assert (code(host.call("unlisted", path="a")), len(site.server.pids)) == (OK, 1)


@pytest.mark.parametrize("change", first_in_ci("secret", "command", "env", "directory"))
def test_a_reload_replaces_a_changed_child_after_its_calls_have_ended(make_site, background, change):
    site = make_site(options=SECRET_FILES, files={"secret": SECRET})
    host, server = site.raw(), site.server
    server.script(HOLD)
    pending = background.submit(host.call, "write", path="a")
    old = server.wait_for()["pid"]
    if change == "secret":
        site.gateway.write_file("secret", "rotated-9Kq2x7Vb")
    else:
        server.command += ["--new"] if change == "command" else []
        options = {
            "env": 'mcp.env.MODE = "new"',
            "directory": f"mcp.directory = {json.dumps(str(server.directory))}",
        }
        site.gateway.configure(server.table(f"{SECRET_FILES}\n{options.get(change, '')}"))

    def uses_new_child():
        assert code(host.call("read", path="b")) == OK
        return server.calls[-1]["pid"] != old

    wait_until("a new child serves calls", uses_new_child, 10)
    token = server.events("start")[1]["environment"]["TOKEN"]
    assert token == ("rotated-9Kq2x7Vb" if change == "secret" else SECRET)
    server.release()
    assert code(pending.result()) == OK
    wait_until_gone(old)


@pytest.mark.matrix
def test_a_reload_stops_the_child_of_a_removed_upstream(make_site, make_mock):
    removed = make_mock(stubborn=True)
    site = make_site(more=removed.table(name="other"))
    assert site.raw(upstream="other").tools()
    site.gateway.configure(site.server.table())
    wait_until_gone(*removed.pids, removed.wait_for(event="grandchild")["pid"])
    assert (code(site.raw().call("write", path="a")), len(site.server.pids)) == (OK, 1)


@pytest.mark.matrix_except("9-False")
@pytest.mark.parametrize(
    ("number", "stubborn"),
    [(signal.SIGKILL, False), (signal.SIGTERM, True), (signal.SIGINT, True)],
)
def test_no_child_outlives_the_gateway(make_site, make_mock, number, stubborn):
    site = make_site(make_mock(stubborn=stubborn))
    assert site.raw().tools()
    pids = site.server.pids + ([site.server.wait_for(event="grandchild")["pid"]] if stubborn else [])
    assert all(map(is_alive, pids))
    assert site.gateway.process.stop(number) == (0 if stubborn else -number)
    wait_until_gone(*pids)


@pytest.mark.matrix
def test_a_child_that_is_still_starting_ends_with_the_gateway(make_site, make_mock):
    mock = make_mock(stubborn=True)
    mock.command = ["sh", "-c", f"{shlex.join(mock.command)} < /dev/null"]
    site = make_site(mock)
    pids = [mock.wait_for(event=event)["pid"] for event in ("start", "grandchild")]
    assert site.gateway.process.stop() == 0
    wait_until_gone(*pids)


@pytest.mark.matrix
def test_no_child_outlives_a_command_that_lists_its_tools(make_mock, binaries, tmp_path):
    mock = make_mock(stubborn=True)
    (config := tmp_path / "gateway.toml").write_text(
        binaries.cli("gateway", "init", "--mcp", "--", *mock.command).stdout
    )
    assert "pinned" in binaries.cli("gateway", "tools", "tools", "--config", config).stdout
    assert (len(mock.pids), mock.calls) == (2, [])
    wait_until_gone(*mock.pids, *(each["pid"] for each in mock.events("grandchild")))


def test_a_stopping_gateway_finishes_a_write_before_it_stops_the_child(make_site, background):
    site = make_site()
    site.server.script(HOLD)
    pending = background.submit(site.raw().call, "write", path="a")
    pid = site.server.wait_for()["pid"]
    stopping = background.submit(site.gateway.process.stop)
    holds_for("the child runs", lambda: is_alive(pid), 1.5)
    site.server.release()
    assert (code(pending.result()), stopping.result(), site.states()) == (OK, 0, ["succeeded"])
    wait_until_gone(pid)


@pytest.mark.matrix
def test_a_draft_uses_and_keeps_its_start_timeout(make_mock, binaries):
    slow, init = make_mock(holds_start=True), ("gateway", "init", "--mcp", "--start-timeout")
    assert "start_timeout_ms" in binaries.cli(*init, "1s", "--", *slow.command, check=False).stderr
    slow.release()
    assert "mcp.start_timeout_ms = 90000" in binaries.cli(*init, "90s", "--", *slow.command).stdout
