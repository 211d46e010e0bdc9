"""A server's secret reaches no host, stored operation or log, whatever the server does with it."""

import pytest

from harness import wait_until

from ..http_support import BEARER, MASK, SECRET
from .hosts import OK, TOOL_ERROR, code, messages, text
from .mock_server import Step
from .support import STDIO, UNKNOWN, raises, returns

FILES = {"secret": f"{SECRET}\n"}
SECRET_FILES = 'mcp.secret_files = { TOKEN = "secret" }'
LEAK = f"the token is {SECRET}."


def assert_no_leak(site, *values):
    for value in (*values, site.operations(), site.tenant.auditor.items("/v1/audit"), site.gateway.log):
        assert not any(part in str(value) for part in ("7Qx+Zp9", "Lm4?Vw")), value


@pytest.mark.matrix_except("stdio legacy")
@pytest.mark.parametrize("kind", [STDIO, "sse modern"])
def test_a_secret_appears_in_no_result_error_description_operation_or_log(make_site, make_mock, kind):
    mock = make_mock(kind, banner=LEAK)
    # A run's own child would not be replaced for the call after its exit.
    mock.is_shared = not mock.http
    mock.change_tool("write", description=LEAK)
    site = make_site(mock, f"auth = {BEARER}" if mock.http else SECRET_FILES, files=FILES)
    host = site.raw()
    seen = [host.tools()]
    assert MASK in seen[0]["write"]["description"]
    cases = [
        (returns(LEAK, structuredContent={SECRET: [SECRET]}), OK, "forbidden"),
        (returns(LEAK, isError=True), TOOL_ERROR, TOOL_ERROR),
        (raises(-32602, LEAK), -32602, -32602),
        (raises(-32603, LEAK), UNKNOWN, -32603),
        (Step(progress=[{"progress": 1, "message": LEAK}], stdout=LEAK, stderr=LEAK), OK, OK),
        (Step(status=500, body=LEAK) if mock.http else Step(stderr=LEAK, fault="exit"), UNKNOWN, "busy"),
    ]
    for number, (step, *expected) in enumerate(cases):
        mock.script(step, step)
        for name, outcome in zip(("write", "read"), expected, strict=True):
            call = host.tool_call(name, path=f"p{number}")
            call["params"]["_meta"] = {"progressToken": 1}
            seen.append(messages(host.post(call)))
            assert code(seen[-1][-1]) == outcome, seen[-1]
    wait_until("the masked output is logged", lambda: f"the token is {MASK}" in site.gateway.log, 10)
    assert_no_leak(site, seen)
    assert code(host.call("write", path="a", text=host.token)) == "invalid_field"
    assert host.token not in site.gateway.log


def test_a_secret_of_several_lines_is_masked_too(make_site):
    lines = [
        "-----BEGIN KEY-----",
        "MIIEvQ7Qx+Zp9IBADANBgkqhkiG9w0",
        "BAQEFAASCLm4?VwBKcwggSjAgEAAo",
        "-----END",
    ]
    secret = "\n".join(lines)
    site = make_site(options=SECRET_FILES, files={"secret": secret})
    site.server.script(Step(stdout=secret, stderr=f"{secret}\nlast line", result=returns(secret).result))
    response = site.raw().call("write", path="a")
    assert code(response) == OK
    site.gateway.process.stop()
    assert "last line" in site.gateway.log
    assert_no_leak(site, response)


def test_an_approver_and_the_commands_see_a_masked_description(make_site, make_mock, background, binaries):
    mock = make_mock(banner=LEAK)
    mock.change_tool("write", description=LEAK)
    site = make_site(mock, f'{SECRET_FILES}\napproval = "writes"', files=FILES)
    background.submit(site.raw().call, "write", path="a", to={"account": 10**30 + 1})
    operation = site.wait_for_state("awaiting_approval")
    shown = site.tenant.cluster.cli("op", "show", operation["id"], token=site.tenant.approver.token)
    assert "/to/account" in shown.stdout and str(10**30 + 1) in shown.stdout
    assert MASK in operation["command"]["$request"]["view"]["description"]
    variable = f"TOKEN={site.gateway.directory / 'secret'}"
    outputs = [
        shown,
        site.cli("tools", "notes", check=False),
        binaries.cli("gateway", "init", "--mcp", "--secret-file", variable, "--", *mock.command),
    ]
    assert all(MASK in output.stdout for output in outputs)
    assert_no_leak(site, outputs)


@pytest.mark.matrix
def test_a_rotated_secret_stays_masked(make_site):
    site = make_site(options=SECRET_FILES, files=FILES)
    host = site.raw()
    assert host.tools()
    site.gateway.write_file("secret", "rotated-9Kq2x7Vb")
    wait_until("a new child has started", lambda: host.tools() and len(site.server.pids) == 2, 10)
    site.server.script(returns(f"{SECRET} rotated-9Kq2x7Vb"))
    assert text(host.call("write", path="a")).count(MASK) == 2
