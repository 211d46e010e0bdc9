"""A canary secret, which server-everything's `get-env` returns to anyone who calls it directly."""

import json

import pytest

from harness import wait_until
from harness.selection import in_ci

from .hosts import TRANSPORTS, Endpoint, text
from .servers import command_setting, everything, filesystem, serve_everything

CANARY = "canary-7f3a91c2e5d8"
TOOL = """
[upstreams.demo.tools.get-env]
resource = "demo/all"
kind = "{kind}"
"""


@pytest.fixture(params=in_ci(["child", "url"], "child"))
def config(request, spawn):
    """An upstream with the canary in its environment. Over HTTP, the canary is also its bearer token."""
    if request.param == "child":
        settings = f'{command_setting(everything())}\nmcp.secret_files.API_KEY = "secret"'
    else:
        url = serve_everything(spawn, f"API_KEY={CANARY}")
        settings = f'mcp.url = "{url}"\nauth = {{ type = "bearer", secret_file = "secret" }}'
    return f"[upstreams.demo]\n{settings}\n"


def assert_no_canary(tenant, gateway, host, *results):
    operations = tenant.auditor.items("/v1/operations")
    details = [tenant.auditor.call("GET", f"/v1/operations/{each['id']}") for each in operations]
    assert CANARY not in json.dumps([results, details, host.tools(), host.log, gateway.log])


@pytest.mark.matrix
def test_a_direct_call_returns_the_secret(connect):
    host = connect(Endpoint(command=everything(), env={"API_KEY": CANARY}))
    assert json.loads(host.succeed("get-env"))["API_KEY"] == CANARY


@pytest.mark.matrix
@pytest.mark.parametrize("transport", in_ci(TRANSPORTS, "stdio"))
def test_the_secret_is_masked_in_a_write_and_its_replay(make_gateway, config, agent, tenant, transport):
    gateway = make_gateway(config + TOOL.format(kind="write"), {"secret": f"{CANARY}\n"})
    host = agent(gateway, "demo", "typescript1-old", transport)
    first, replay = (host.succeed("get-env", slot="step-1") for _ in range(2))
    assert first == replay and json.loads(first)["API_KEY"]
    assert_no_canary(tenant, gateway, host, first)


@pytest.mark.matrix
def test_the_secret_is_masked_in_errors_and_in_the_servers_log(make_gateway, draft, agent, tenant, tmp_path):
    # The filesystem server names its directory on standard error, and when it denies access.
    directory, secret = tmp_path / f"notes-{CANARY}", tmp_path / "secret"
    directory.mkdir()
    (tmp_path / "notes").symlink_to(directory)
    secret.touch(mode=0o600)
    secret.write_text(CANARY)
    command = filesystem(tmp_path / "notes")
    config = draft("notes", command, "--secret-file", f"API_KEY={secret}")
    gateway = make_gateway(config)
    host, outside = agent(gateway, "notes"), {"path": str(tmp_path / "outside.txt")}
    errors = [host.call("read_text_file", outside), host.call("write_file", {**outside, "content": ""})]
    assert all(error["isError"] and f"{tmp_path}/notes-" in text(error) for error in errors), errors
    wait_until("the server's log names the directory", lambda: f"{tmp_path}/notes-" in gateway.log)
    assert_no_canary(tenant, gateway, host, config, errors)
