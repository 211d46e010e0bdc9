"""A child's `_meta`, log messages and instructions pass through the gateway and the relay."""

import pytest

from harness.selection import first_in_ci

from .hosts import OK, code, messages
from .mock_server import INSTRUCTIONS, LOG, LOG_LEVEL_KEY, Step
from .support import HOLD, returns

META = {"example.test/thread": {"id": 10**30 + 1}, "traceparent": f"00-{'1' * 32}-{'2' * 16}-01"}
LOGS = Step(logs=[("info", "saving"), ("error", {"disk": "full"})])


def call(host, meta, path):
    """Return the notifications of a call, followed by its response."""
    return messages(host.post(host.message("tools/call", name="write", arguments={"path": path}, _meta=meta)))


def logged(received):
    return [each["params"]["data"] for each in received if each.get("method") == LOG]


def last_meta(server):
    return server.calls[-1]["message"]["params"].get("_meta", {})


def test_a_shared_child_shows_no_run_the_log_messages_of_another(make_site, background):
    site = make_site()
    site.server.script(HOLD, LOGS)
    held = background.submit(call, site.raw(modern=True), {LOG_LEVEL_KEY: "debug"}, path="b")
    site.server.wait_for()
    assert code(site.raw().call("write", path="a")) == OK
    site.server.release()
    assert logged(held.result()) == []


@pytest.mark.parametrize("modern", first_in_ci(True, False))
def test_the_relay_passes_on_meta_and_log_messages(make_site, make_relay, modern):
    site = make_site()
    relay = make_relay(site, modern=modern)
    site.server.script(Step(logs=LOGS.logs, result=returns("done", _meta=META).result))
    assert modern or relay.response(relay.request("logging/setLevel", level="error"))["result"] == {}
    meta = META | ({LOG_LEVEL_KEY: "error"} if modern else {})
    response = relay.response(relay.request("tools/call", name="write", arguments={"path": "a"}, _meta=meta))
    assert response["result"]["_meta"] == META and META.items() <= last_meta(site.server).items()
    assert logged(relay.notifications) == [{"disk": "full"}]


@pytest.mark.matrix
@pytest.mark.parametrize("modern", [False, True])
def test_the_relay_has_the_instructions_of_its_upstreams(make_site, make_mock, make_relay, modern):
    site = make_site(more=make_mock(instructions="Be brief.").table(name="other"))
    assert site.raw().tools() and site.raw(upstream="other").tools()
    assert make_relay(site, "--upstream", "notes", modern=modern).greeting["instructions"] == INSTRUCTIONS
    instructions = make_relay(site, modern=modern).greeting["instructions"]
    assert INSTRUCTIONS in instructions and "Be brief." in instructions
