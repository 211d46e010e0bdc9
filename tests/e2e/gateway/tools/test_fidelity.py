"""Arguments and results pass unchanged to and from a child, and a server of the official SDK."""

import json
import sys
from pathlib import Path

import pytest

from harness import wait_until
from harness.selection import first_in_ci

from .hosts import OK, TOOL_ERROR, code, sdk_host, text
from .mock_server import Step
from .support import SHARED, returns, tool_table

NUMBERS = "[123456789012345678901234567890,0.10,1E+2,-0,0.123456789012345678901234567890]"
ARGUMENTS = f'"z":{NUMBERS},"path":"a","m":{{"y":null,"b":"\\u00e9\\n\\/ é😀\u2028"}}'
CONTENT = [
    '{"type":"image","data":"aW1hZ2U=","mimeType":"image/png","annotations":{"priority":0.50}}',
    '{"type":"audio","mimeType":"audio/wav","data":"c291bmQ="}',
    '{"type":"resource_link","uri":"note://a","name":"a"}',
    '{"type":"resource","resource":{"uri":"note://b","blob":"YmxvYg=="}}',
    '{"type":"hologram","depth":3}',
]
RESULT = f'"z":1,"structuredContent":{{{ARGUMENTS}}},"content":[{",".join(CONTENT)}],"_meta":{{"x/y":[]}}'


@pytest.mark.parametrize("kind", first_in_ci("stdio legacy", "stdio modern"))
def test_unknown_members_their_order_and_exact_numbers_are_kept(make_site, kind):
    site = make_site(kind)
    complete = ',"resultType":"complete"'
    result = "{" + RESULT + (complete if "modern" in kind else "") + "}"
    for modern in (False, True):
        # With one run, the gateway would repeat the read around the write.
        hosts = {name: site.raw(modern=modern) for name in ("read", "write")}
        site.server.script(*[Step(result=result)] * 2)
        expected = '{"jsonrpc":"2.0","id":0,"result":{' + RESULT + (complete if modern else "") + "}}"
        for name, slot in (("read", ""), ("write", '"slot":"s",'), ("write", '"slot":"s",')):
            assert hosts[name].call_raw(name, "{" + slot + ARGUMENTS + "}").text == expected
    assert ['"arguments":{' + ARGUMENTS + "}" in call["raw"] for call in site.server.calls] == [True] * 4


def test_line_breaks_in_a_request_do_not_split_the_childs_message(make_site):
    site = make_site()
    assert code(site.raw().call_raw("write", '{\r\n"path":\n"a", "n": [\n1\n]\n}').json()) == OK
    assert site.server.arguments == [{"path": "a", "n": [1]}]


@pytest.mark.matrix
@pytest.mark.parametrize("kind", ["stdio legacy", "sse modern"])
@pytest.mark.parametrize("lines", [20_000, pytest.param(400_000, marks=pytest.mark.long)])
def test_large_arguments_and_results_arrive_whole(make_site, kind, lines):
    site = make_site(kind)
    host, large = site.raw(), "line é\n" * lines
    site.server.script(*[returns(large)] * 2)
    for name in ("read", "write"):
        response = host.call(name, path="a", text=large)
        assert len(text(response)) == len(large), text(response)[:500]
        assert site.server.arguments[-1] == {"path": "a", "text": large}


def test_the_gateway_responds_to_a_servers_requests_itself(make_site):
    site = make_site()
    methods = ["ping", "sampling/createMessage", "elicitation/create", "roots/list"]
    # Numeric IDs collide with those of the gateway's own requests.
    site.server.script(Step(messages=[{"id": n, "method": methods[n % 4]} for n in range(8)]))
    host = site.raw()
    response = host.post(host.tool_call("write", path="a"))
    assert text(response.json()).startswith("done")
    site.server.wait_for(8, "response")
    responses = {each["message"]["id"]: each["message"] for each in site.server.events("response")}
    assert [responses[n].get("result") for n in (0, 4)] == [{}, {}]
    assert {code(responses[n]) for n in range(8) if n % 4} == {-32601}
    assert site.server.events("initialize")[0]["message"]["params"]["capabilities"] == {}


@pytest.mark.parametrize(
    ("era", "greetings"), first_in_ci(("modern", (1, 1)), ("legacy", (1, 0)), ("both", (1, 0)))
)
def test_the_era_of_a_child_is_found_once(make_site, era, greetings):
    site = make_site(f"stdio {era}", SHARED)
    for modern in (False, True):
        host = site.raw(modern=modern)
        assert host.tools() and code(host.call("write", path="a")) == OK
    assert tuple(len(site.server.events(name)) for name in ("initialize", "server/discover")) == greetings


def exercise(host):
    """Return what a model would see of the SDK's server."""
    tools, progress = host.tools(), []
    tools["append"]["inputSchema"]["properties"].pop("slot", None)
    responses = [
        host.call_with("append", {"text": "é"}, progress=progress),
        host.call("append", text="é"),
        host.call("append", text=""),
        host.call("append", text=7),
        host.call("read"),
        host.call("draw"),
    ]
    assert list(map(code, responses)) == [OK, OK, TOOL_ERROR, TOOL_ERROR, OK, OK]
    for response in responses:
        # A modern server names itself here, and the gateway may have spoken to it in the other era.
        response["result"].pop("_meta", None)
    return tools, responses, [each for each in progress if each[2] == "writing"]


@pytest.mark.matrix
@pytest.mark.parametrize("transport", ["stdio", "json", "sse"])
def test_a_server_of_the_official_sdk_behaves_as_without_the_gateway(make_site, spawn, tmp_path, transport):
    notes = tmp_path / "notes.txt"
    target = command = [sys.executable, str(Path(__file__).with_name("sdk_server.py")), transport, str(notes)]
    if transport != "stdio":
        process = spawn(*command)
        target = wait_until("the server listens", lambda: process.stdout.strip())
    config = f"[upstreams.sdk]\nmcp.{'command' if target is command else 'url'} = {json.dumps(target)}\n"
    for name, kind in (("append", "write"), ("read", "read"), ("draw", "read")):
        config += tool_table("sdk", name, "sdk/all", f'kind = "{kind}"')
    site = make_site(more=config)
    for modern in (False, True):
        notes.write_text("")
        with sdk_host(target, modern=modern) as host:
            direct = exercise(host)
        notes.write_text("")
        assert exercise(site.host(upstream="sdk", modern=modern)) == direct
        assert notes.read_text() == "é\né\n"
    assert site.states() == ["succeeded", "succeeded", "failed", "failed"] * 2
