"""Each client sees the same tools and results through the gateway as it does directly."""

import base64
import re

import pytest

from .hosts import CLIENTS, TRANSPORTS, Endpoint, text
from .servers import everything, filesystem, serve_everything

SERVERS = ("child", "url")
SLOW = "trigger-long-running-operation"
CALLS = [
    ("echo", {"message": 'Grüße, 世界 🙂 "quoted" \\ \n\u2028 \u0000'}),
    ("echo", {"message": 1}),
    ("get-sum", {"a": 0.1, "b": 9007199254740991}),
    ("get-tiny-image", {}),
    ("get-resource-links", {"count": 4}),
    ("get-resource-reference", {"resourceType": "Text", "resourceId": 1}),
    ("get-resource-reference", {"resourceType": "Blob", "resourceId": 2}),
    ("get-annotated-message", {"messageType": "error", "includeImage": True}),
    ("get-structured-content", {"location": "Chicago"}),
]
# The draft leaves out a tool that returns the environment, and one that runs only as a task.
LEFT_OUT = {"get-env", "simulate-research-query"}


def old_era(client):
    """Return the same client with the old handshake, which is all that the Node.js servers support."""
    return client.replace("-new", "-old")


def comparable(result):
    """Remove what only one protocol era has, and the time at which server-everything made a resource."""
    result = {key: value for key, value in result.items() if key != "resultType"}
    result.get("_meta", {}).pop("io.modelcontextprotocol/serverInfo", None)
    if result.get("_meta") == {}:
        del result["_meta"]
    for resource in (block["resource"] for block in result["content"] if block["type"] == "resource"):
        if "blob" in resource:
            resource["blob"] = base64.b64decode(resource["blob"]).decode()
        for key in resource.keys() & {"text", "blob"}:
            resource[key] = re.sub(r"\d+:\d+:\d+(\s[AP]M)?", "TIME", resource[key])
    return result


def assert_same_tools(direct, proxied, left_out=frozenset()):
    """Compare the definitions, and return the names of the tools that gained a `slot`."""
    expected = {name: tool for name, tool in direct.tools().items() if name not in left_out}
    actual, writes = proxied.tools(), set()
    for tool in expected.values():
        tool.pop("execution", None)
    for name, tool in actual.items():
        if slot := tool["inputSchema"].get("properties", {}).pop("slot", None):
            assert slot["type"] == "string" and slot["description"]
            writes.add(name)
    assert actual == expected
    return writes


def assert_same_results(direct, proxied, calls):
    """Compare the results of the calls, and return them."""
    expected = [comparable(direct.call(*call)) for call in calls]
    assert [comparable(proxied.call(*call)) for call in calls] == expected
    return expected


def assert_same_progress(direct, proxied):
    arguments, expected, actual = {"duration": 0.8, "steps": 4}, [], []
    result = direct.call(SLOW, arguments, progress=expected)
    assert comparable(proxied.call(SLOW, arguments, progress=actual)) == comparable(result)
    # The last notification arrives with the result, and a client may then drop it.
    forwarded = [(value, total) for value, total in actual if total]
    assert forwarded[:3] == expected[:3] == [(1, 4), (2, 4), (3, 4)]
    assert [value for value, _ in actual] == sorted({value for value, _ in actual})


@pytest.fixture
def server(request, draft, spawn):
    """The direct endpoint of server-everything, and its drafted configuration."""
    if request.param == "child":
        return Endpoint(command=everything()), draft("demo", everything())
    url = serve_everything(spawn)
    return Endpoint(url), draft("demo", (), "--upstream-url", url)


@pytest.mark.matrix
@pytest.mark.parametrize("server", SERVERS, indirect=True)
@pytest.mark.parametrize("transport", TRANSPORTS)
@pytest.mark.parametrize("client", CLIENTS)
def test_everything(make_gateway, server, connect, agent, client, transport):
    endpoint, config = server
    gateway, direct = make_gateway(config), connect(endpoint, old_era(client))
    proxied = agent(gateway, "demo", client, transport)
    assert "echo" not in assert_same_tools(direct, proxied, LEFT_OUT)
    results = assert_same_results(direct, proxied, CALLS)
    blocks = [block for result in results for block in result["content"]]
    assert {block["type"] for block in blocks} == {"text", "image", "resource_link", "resource"}
    assert any("annotations" in block for block in blocks)
    assert results[1]["isError"] and results[-1]["structuredContent"]
    assert_same_progress(direct, proxied)


@pytest.mark.matrix
@pytest.mark.parametrize("server", SERVERS, indirect=True)
@pytest.mark.parametrize("transport", TRANSPORTS)
@pytest.mark.parametrize("client", ["python-new", "typescript1-old"])
def test_the_results_of_writes_and_their_replays(
    make_gateway, server, connect, agent, tenant, client, transport
):
    endpoint, config = server
    gateway = make_gateway(config.replace('kind = "read"', 'kind = "write"'))
    direct, proxied = connect(endpoint, old_era(client)), agent(gateway, "demo", client, transport)
    assert assert_same_tools(direct, proxied, LEFT_OUT) == proxied.tools().keys()
    for number, (tool, arguments) in enumerate(CALLS):
        first, replay = (proxied.call(tool, {**arguments, "slot": f"step-{number}"}) for _ in range(2))
        assert first == replay
        assert comparable(first) == comparable(direct.call(tool, arguments))
    assert len(tenant.auditor.items("/v1/operations")) == len(CALLS)
    assert_same_progress(direct, proxied)


@pytest.mark.matrix
@pytest.mark.parametrize("transport", TRANSPORTS)
@pytest.mark.parametrize("client", ["python-new", "typescript1-old"])
def test_filesystem(make_gateway, draft, connect, agent, notes, client, transport):
    direct = connect(Endpoint(command=filesystem(notes)), old_era(client))
    proxied = agent(make_gateway(draft("notes", filesystem(notes))), "notes", client, transport)
    assert assert_same_tools(direct, proxied) == {"write_file", "edit_file", "create_directory", "move_file"}
    name = str(notes / "Grüße & 100% {a}*.txt")
    (notes / "sound.wav").write_bytes(bytes(range(256)) * 1000)
    calls = [
        ("write_file", {"path": name, "content": "one\n" + "line\n" * 100_000}),
        ("edit_file", {"path": name, "edits": [{"oldText": "one", "newText": "two"}]}),
        ("read_text_file", {"path": name}),
        ("read_multiple_files", {"paths": [str(notes / "plan.txt"), str(notes / "absent.txt")]}),
        ("read_media_file", {"path": str(notes / "sound.wav")}),
        ("create_directory", {"path": f"{notes}/sub/"}),
        ("directory_tree", {"path": str(notes)}),
        ("read_text_file", {"path": "absent.txt"}),
        ("write_file", {"path": str(notes.parent / "outside.txt"), "content": ""}),
    ]
    results = assert_same_results(direct, proxied, calls)
    assert [bool(result.get("isError")) for result in results] == [False] * 7 + [True] * 2
    assert results[4]["content"][0]["type"] == "audio"


@pytest.mark.matrix
@pytest.mark.parametrize("transport", TRANSPORTS)
@pytest.mark.parametrize("client", ["python-old", "typescript2-new"])
def test_git(make_gateway, draft, connect, agent, repository, client, transport):
    direct = connect(Endpoint(command=repository.command), client)
    proxied = agent(make_gateway(draft("repo", repository.command)), "repo", client, transport)
    writes = {"git_add", "git_commit", "git_reset", "git_create_branch", "git_checkout"}
    assert assert_same_tools(direct, proxied) == writes
    calls = [(tool, repository.arguments()) for tool in ("git_status", "git_diff_staged", "git_log")]
    calls.append(("git_checkout", repository.arguments(branch_name="absent")))
    results = assert_same_results(direct, proxied, calls)
    assert "+change" in text(results[1]) and results[-1]["isError"]
