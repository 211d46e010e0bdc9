"""Each run can have its own child, and never continues without being told that it is gone."""

import os
import signal
import time

import pytest

from harness import wait_until
from harness.selection import first_in_ci

from .hosts import OK, code, text
from .mock_server import Step
from .support import HOLD, STDIO, UNKNOWN, is_alive, tool_table


def is_lost(response):
    return code(response) == "precondition_required" and "lost this run's session" in text(response)


def assert_told_once(site, host, name="write"):
    earlier = set(site.server.sessions)
    response = host.call(name, path="next", slot="s")
    assert is_lost(response) and set(site.server.sessions) == earlier, response
    assert "same arguments" not in text(response) and "Read the current content" not in text(response)
    assert code(host.call(name, path="next", slot="s")) == OK and site.server.sessions[-1] not in earlier


@pytest.mark.parametrize("name", first_in_ci("write", "read"))
def test_the_next_call_does_not_run_and_other_runs_are_unaffected(make_site, name):
    site = make_site(STDIO)
    host, other = site.raw(), site.raw()
    assert code(host.call("read", path="a")) == code(other.call("read", path="a")) == OK
    os.kill(site.server.sessions[0], signal.SIGKILL)
    wait_until("the exit is logged", lambda: "SIGKILL" in site.gateway.log)
    assert_told_once(site, host, name)
    assert code(other.call("write", path="a")) == OK and site.server.sessions[-1] == site.server.sessions[1]


@pytest.mark.matrix
@pytest.mark.parametrize("cause", ["reload", "restart", "other replica", "exit in a call"])
def test_a_run_is_told_that_its_child_is_gone(make_site, cause):
    site = make_site(STDIO, replicas=2 if cause == "other replica" else 1)
    host, idle = site.raw(), site.raw()
    assert code(host.call("write", path="a")) == OK and idle.tools()
    if cause == "restart":
        site.restart()
    elif cause == "reload":
        changed = site.server.table('mcp.env.MODE = "new"')
        site.gateway.configure(changed + tool_table("notes", "unlisted", "notes/u"))
        wait_until("the tool is offered", lambda: "unlisted" in idle.tools())
    elif cause == "exit in a call":
        site.server.script(Step(fault="exit"))
        assert code(host.call("write", path="a")) == UNKNOWN
    assert_told_once(site, site.raw(-1, run=site.runs[0]))
    assert code(idle.call("write", path="b")) == OK


@pytest.mark.matrix
@pytest.mark.parametrize("step", [Step(), Step(fault="exit")], ids=["succeeded", "unknown"])
def test_the_retry_of_a_write_from_before_the_loss_gets_that_writes_outcome(make_site, step):
    site = make_site(STDIO)
    host = site.raw()
    site.server.script(step)
    first = host.call("write", path="a", slot="first")
    site.restart()
    retry = host.call("write", path="a", slot="first")
    assert (code(retry), len(site.server.calls)) == (code(first), 1), retry
    assert_told_once(site, host)


@pytest.mark.matrix
def test_a_run_that_returns_to_a_replica_does_not_silently_get_its_earlier_child(make_site):
    site = make_site(STDIO, replicas=2)
    host = site.raw()
    assert code(host.call("write", path="a")) == OK
    assert_told_once(site, site.raw(1, run=site.runs[0]))
    assert is_lost(host.call("write", path="b"))


@pytest.mark.matrix
def test_a_run_is_warned_that_the_shared_child_has_restarted_with_its_gateway(make_site, make_mock):
    mock = make_mock("stdio legacy")
    mock.is_shared = True
    site = make_site(mock)
    host = site.raw()
    assert code(host.call("write", path="a")) == OK
    site.restart()
    assert ["the server has restarted" in str(host.call("write", path=path)) for path in "bc"] == [
        True,
        False,
    ]


@pytest.mark.matrix
def test_a_program_that_cannot_start_makes_all_runs_pause(make_site, make_mock):
    mock = make_mock()
    broken = mock.directory / "broken"
    script = 'if test -e "$0"; then echo >>"$0"; exit 1; fi; exec "$@"'
    mock.command = ["/bin/sh", "-c", script, str(broken), *mock.command]
    site = make_site(mock)
    hosts = [site.raw() for _ in range(3)]
    assert hosts[0].tools()

    broken.touch()
    began = time.monotonic()
    assert OK not in [code(host.call("read", path="a")) for host in hosts * 3]
    assert 1 <= len(broken.read_text()) <= 1 + time.monotonic() - began

    broken.unlink()
    wait_until("the program starts", lambda: code(hosts[0].call("read", path="a")) == OK)


@pytest.mark.matrix
def test_a_runs_child_outlasts_a_reload(make_site):
    site = make_site(STDIO)
    host = site.raw()
    assert code(host.call("write", path="a")) == OK
    site.gateway.configure(site.server.table() + tool_table("notes", "unlisted", "notes/u"))
    wait_until("the tool is offered", lambda: "unlisted" in host.tools())
    assert code(host.call("unlisted", path="a")) == OK and len(set(site.server.sessions)) == 1


@pytest.mark.matrix
def test_a_run_over_the_limit_replaces_the_longest_idle_child(make_site):
    site = make_site(STDIO, "mcp.max_sessions = 2")
    (first, second, third), server = (site.raw() for _ in range(3)), site.server
    assert [code(host.call("write", path=str(id(host)))) for host in (first, second, first, third)] == [
        OK
    ] * 4
    kept, stopped, _, newest = server.sessions
    wait_until("the idle child has ended", lambda: not is_alive(stopped))

    # A listing needs no child of the run.
    assert second.tools() and code(first.call("write", path="a")) == OK
    assert server.sessions[-1] == kept and is_alive(newest)
    assert_told_once(site, second)
    assert is_alive(kept)


@pytest.mark.matrix
def test_a_child_with_a_call_in_progress_is_not_replaced(make_site, background):
    site = make_site(STDIO, "mcp.max_sessions = 1")
    site.server.script(HOLD)
    held, other = background.submit(site.raw().call, "write", path="a"), site.raw()
    site.server.wait_for()
    rejected = other.call("write", path="b")
    assert code(rejected) == "busy" and "mcp.max_sessions" in text(rejected)

    site.server.release()
    assert code(held.result()) == code(other.call("write", path="b")) == OK


def test_the_child_of_an_ended_run_is_stopped(make_site):
    site = make_site(STDIO)
    assert code(site.raw().call("write", path="a")) == OK
    site.end(site.runs[0])
    wait_until("the child has ended", lambda: not is_alive(site.server.sessions[0]))


@pytest.mark.matrix
def test_no_child_of_a_run_outlives_the_gateway(make_site, make_mock):
    site = make_site(make_mock(stubborn=True))
    assert code(site.raw().call("write", path="a")) == OK and site.gateway.process.stop() == 0
    wait_until("the children have ended", lambda: not any(map(is_alive, site.server.pids)))
