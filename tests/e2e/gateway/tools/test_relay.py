"""`ringfence mcp` offers the tools of a gateway's upstreams on standard I/O."""

import signal

import pytest

from harness import holds_for, wait_until
from harness.selection import first_in_ci

from ..presets.exec_support import usage
from .hosts import OK, code, sdk_host, text
from .mock_server import Step
from .support import HOLD, TOOLS, returns, tool, tool_table


@pytest.mark.parametrize("modern", first_in_ci(True, False))
def test_a_host_gets_only_the_upstream_tools_and_the_run_of_its_name(make_site, binaries, cluster, modern):
    site = make_site()
    orchestrator = site.tenant.orchestrator
    command = [str(binaries.ringfence), "mcp", "--gateway", site.gateway.url, "--name", "editor"]
    site.server.script(Step(progress=[{"progress": 1, "total": 2, "message": "half"}]))
    with sdk_host(command, modern=modern, env=cluster.cli_env(orchestrator.token)) as host:
        assert list(host.tools()) == ["read", "write", "book"]
        progress = []
        first, second = (
            host.call_with("write", {"path": "a", "slot": "s"}, progress=progress) for _ in range(2)
        )
        assert (code(first), second, len(site.server.calls)) == (OK, first, 1)
        assert (1, 2, "half") in progress and code(host.call("unlisted", path="a")) == -32602
        path = f"/v1/runs/{site.operations()[0]['run']}"
        assert [orchestrator.call("GET", path)[key] for key in ("name", "state")] == ["editor", "active"]
    wait_until("the run is free", lambda: usage(orchestrator.call("GET", path)) == "idle", 10)


@pytest.mark.parametrize("number", first_in_ci(signal.SIGTERM, signal.SIGINT, None))
@pytest.mark.parametrize("is_own", [True, False], ids=["own run", "joined run"])
def test_the_relay_ends_only_a_run_that_it_created(make_site, make_relay, is_own, number):
    site = make_site()
    orchestrator = site.tenant.orchestrator
    relay = make_relay(site, token=orchestrator.token if is_own else None)
    assert code(relay.use("write", path="a")) == OK
    relay.stop(number) if number else relay.disconnect()
    [run] = orchestrator.items("/v1/runs")
    assert (run["state"] == "active") != is_own


@pytest.mark.matrix
def test_a_host_that_starts_a_process_for_each_call_keeps_its_run_by_a_file_or_a_name(
    make_site, make_relay, tmp_path, capfd
):
    site, file = make_site(), tmp_path / "run"

    def call(*options, tool="write", **arguments):
        relay = make_relay(site, *options, token=site.tenant.orchestrator.token)
        response = relay.use(tool, **arguments)
        relay.disconnect()
        return code(response)

    assert [call("--run-file", file, path="a", slot="s") for _ in range(2)] == [OK, OK]
    assert call("--run-file", file, tool="read", path="b") == OK
    assert (len(site.server.calls), file.stat().st_mode & 0o777) == (2, 0o600)
    assert "--run-file" not in capfd.readouterr().err
    assert call(path="b") == OK and "--run-file" in capfd.readouterr().err
    assert call("--run-file", file, path="b") == "stale_version"

    assert call("--name", "editor", tool="read", path="c") == call(path="c") == OK
    assert call("--name", "editor", path="c") == "stale_version"


def test_a_stored_run_is_replaced_only_if_it_has_ended_normally(make_site, cluster, tmp_path):
    site, file = make_site(), tmp_path / "run"
    orchestrator = site.tenant.orchestrator

    def start(*options):
        command = ["mcp", "--gateway", site.gateway.url, "--run-file", file, *options]
        return cluster.cli(*command, token=orchestrator.token, check=False)

    def finish(how):
        [run] = orchestrator.items("/v1/runs", state="active")
        actor = site.tenant.admin if how == "revoke" else orchestrator
        actor.call("POST", f"/v1/runs/{run['id']}/{how}", {"reason": "test"})

    file.write_text("my notes")
    assert "is not a run credential" in start().stderr and file.read_text() == "my notes"
    file.unlink()
    assert start().returncode == 0 and "--allow differs" in start("--allow", "notes/a").stderr
    finish("end")
    assert start().returncode == 0
    finish("revoke")
    assert "was revoked" in start().stderr and orchestrator.items("/v1/runs", state="active") == []


def test_a_call_that_awaits_approval_is_withdrawn_when_its_run_ends(make_site, make_relay):
    site = make_site(options='approval = "writes"')
    relay = make_relay(site, token=site.tenant.orchestrator.token)
    relay.begin("write", path="a")
    site.wait_for_state("awaiting_approval")
    relay.disconnect()
    assert (
        site.states() == ["canceled"] and site.tenant.approver.items("/v1/approvals", state="pending") == []
    )


def test_options_limit_the_upstreams_and_the_resources(make_site, make_mock, make_relay):
    other = make_mock()
    site = make_site(more=other.table(name="other"))
    token = site.tenant.orchestrator.token
    selected = make_relay(site, "--upstream", "other")
    assert selected.names() == ["read", "write", "book"] and code(selected.use("write", path="a")) == OK
    assert (site.server.calls, len(other.calls)) == ([], 1)
    limited = make_relay(site, "--allow", "notes/mine/**", token=token)
    assert limited.names() == ["read", "write", "book"]
    assert [code(limited.use("write", path=path)) for path in ("mine/a", "b")] == [OK, "outside_allowance"]
    assert "--upstream" in text(make_relay(site, "--upstream", "misspelled").listing())


@pytest.mark.matrix
def test_shared_and_long_names_are_changed_and_reach_their_own_tools(make_site, make_mock, make_relay):
    names = ["x" * 64, "x" * 100 + "1", "x" * 100 + "2"]
    other = make_mock(tools=TOOLS + [tool(name) for name in names])
    tables = "".join(tool_table("other", name, "other/all") for name in names)
    site = make_site(more=other.table(name="other") + tables)
    relay = make_relay(site)
    offered = relay.names()
    shared = [f"{upstream}__{name}" for upstream in ("notes", "other") for name in ("read", "write", "book")]
    assert offered[:7] == [*shared, names[0]] and len(set(offered)) == 9 and max(map(len, offered)) == 64
    # This relay has not listed the tools, as after a restart by a host that cached them.
    restarted = make_relay(site)
    assert [code(restarted.use(name, path="a")) for name in offered] == [OK] * 9
    # The gateway repeats the read before and after each write of its resource.
    shared_calls = ["read", "read", "write", "read", "read", "book", "read"]
    assert [call["message"]["params"]["name"] for call in other.calls] == [*shared_calls, *names]
    assert (len(site.server.calls), code(relay.use("write", path="a"))) == (len(shared_calls), -32602)


def test_a_canceled_write_is_retried_and_a_canceled_read_is_stopped(make_site, make_relay):
    site = make_site()
    relay, server = make_relay(site), site.server
    server.script(Step(hold=True, result=returns("first").result), HOLD)
    canceled = [relay.begin("write", path="a")]
    server.wait_for()
    relay.cancel(canceled[0])
    holds_for("the write is not canceled", lambda: not server.cancellations, 0.5)
    canceled.append(relay.begin("read", path="b"))
    read = server.wait_for(2)
    relay.cancel(canceled[1])
    params = server.wait_for(event="notifications/cancelled")["message"]["params"]
    assert params["requestId"] == read["message"]["id"]
    server.release()
    assert (text(relay.use("write", path="a")), len(server.calls)) == ("first", 2)
    assert (code(relay.use("write", path="a")), len(server.calls)) == (OK, 3)
    assert not relay._responses.keys() & canceled


@pytest.mark.matrix
def test_a_cancellation_that_crosses_the_response_still_makes_the_repeat_a_retry(make_site, make_relay):
    site = make_site()
    relay = make_relay(site)
    first = relay.response(request := relay.begin("write", path="a"))
    relay.cancel(request)
    assert (text(relay.use("write", path="a")), len(site.server.calls)) == (text(first), 1)


def test_a_write_survives_its_relay_and_the_next_relay_of_the_run_gets_the_result(make_site, make_relay):
    site = make_site()
    token = site.run().api.token
    site.server.script(Step(hold=True, result=returns("first").result))
    relay = make_relay(site, token=token)
    relay.begin("write", path="a")
    site.server.wait_for()
    assert relay.disconnect() == 0
    relay = make_relay(site, token=token)
    site.server.release()
    assert (text(relay.use("write", path="a")), len(site.server.calls)) == ("first", 1)


@pytest.mark.matrix
def test_the_relay_says_whether_a_call_was_sent_while_the_gateway_is_down(make_site, make_relay):
    site = make_site()
    relay = make_relay(site)
    site.server.script(HOLD)
    request = relay.begin("write", path="a")
    site.server.wait_for()
    site.gateway.kill()
    assert "may have taken effect" in text(relay.response(request))
    for each in (relay, make_relay(site)):
        response = each.use("write", path="b")
        assert code(response) == "busy" and "was not sent" in text(response)
        assert site.gateway.url in text(each.listing())
    site.gateway.start()
    assert relay.names() and code(relay.use("write", path="b")) == "precondition_required"
    assert code(relay.use("write", path="b")) == OK
    assert site.server.arguments == [{"path": "a"}, {"path": "b"}]


@pytest.mark.matrix
def test_an_upstream_that_is_down_is_left_out_with_a_note(make_site, make_mock, make_relay, capfd):
    site = make_site(more=make_mock(crash="no database").table(name="broken"))
    assert make_relay(site).names() == ["notes__read", "notes__write", "notes__book"]
    assert "broken" in capfd.readouterr().err
    assert "exit status: 1" in text(make_relay(site, "--upstream", "broken").listing())


@pytest.mark.matrix
def test_exact_numbers_and_unknown_content_pass_through_the_relay(make_site, make_relay):
    site = make_site()
    site.server.script(Step(result=f'{{"z":{10**30 + 1},"content":[{{"type":"hologram"}}]}}'))
    result = make_relay(site).use("write", z=10**30 + 1, path="a")["result"]
    assert list(result.items()) == [("z", 10**30 + 1), ("content", [{"type": "hologram"}])]
    assert list(site.server.arguments[0].items()) == [("z", 10**30 + 1), ("path", "a")]
