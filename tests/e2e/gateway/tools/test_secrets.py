"""A server's secret reaches no host, stored operation or log, whatever the server does with it."""

import base64
import json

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


@pytest.mark.parametrize("kind", [STDIO, "sse modern"])
def test_a_secret_appears_in_no_result_error_description_operation_or_log(make_site, make_mock, kind):
    mock = make_mock(kind, banner=LEAK)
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


def test_an_escaped_or_encoded_secret_is_masked_and_the_result_stays_json(make_site):
    site = make_site(options=SECRET_FILES, files=FILES)
    host = site.raw()
    spellings = [
        "".join(f"\\u{ord(character):04x}" for character in SECRET),
        SECRET.replace("/", "\\/"),
        base64.b64encode(SECRET.encode()).decode(),
    ]
    for spelling in spellings:
        site.server.script(*[Step(result=f'{{"content":[{{"type":"text","text":"\\n{spelling}\\n"}}]}}')] * 2)
        written = host.call("write", path="a")
        assert (code(written), code(host.call("read", path="a"))) == (OK, "forbidden")
        # A secret in base64 is replaced by a mask in base64.
        shown = base64.b64decode(text(written)).decode() if spelling == spellings[-1] else text(written)
        assert MASK in shown and spelling not in text(written)
        assert_no_leak(site, written)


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
    background.submit(site.raw().call, "write", path="a")
    assert MASK in site.wait_for_state("awaiting_approval")["command"]["$request"]["view"]["description"]
    variable = f"TOKEN={site.gateway.directory / 'secret'}"
    outputs = [
        site.cli("tools", "notes", check=False),
        binaries.cli("gateway", "init", "--mcp", "--secret-file", variable, "--", *mock.command),
    ]
    assert all(MASK in output.stdout for output in outputs)
    assert_no_leak(site, outputs)


def test_a_rotated_secret_stays_masked(make_site):
    site = make_site(options=SECRET_FILES, files=FILES)
    host = site.raw()
    assert host.tools()
    site.gateway.write_file("secret", "rotated-9Kq2x7Vb")
    wait_until("a new child has started", lambda: host.tools() and len(site.server.pids) == 2, 10)
    site.server.script(returns(f"{SECRET} rotated-9Kq2x7Vb"))
    assert text(host.call("write", path="a")).count(MASK) == 2


def test_arguments_with_a_mask_or_the_run_credential_are_not_sent(make_site):
    site = make_site(options=SECRET_FILES, files=FILES)
    host = site.raw()
    site.server.script(returns(LEAK))
    echoed = text(host.call("write", path="a"))
    assert "did not run" in text(host.call("write", path="a", text=echoed))
    for name in ("read", "write"):
        response = host.call(name, path="a", text=[f"Bearer {host.token}"])
        assert code(response) == "invalid_field" and host.token not in json.dumps(response)
    assert len(site.server.calls) == 1 and host.token not in site.gateway.log
