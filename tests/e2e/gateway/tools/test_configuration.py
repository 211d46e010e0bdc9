"""The settings of an MCP upstream, and what `gateway check` reports about them."""

import json

import pytest

from .hosts import OK, RawHost, code, text
from .support import tool_table

COMMAND = 'mcp.command = ["server"]'
URL = 'mcp.url = "https://notes.test/mcp"'
BEARER = 'auth = { type = "bearer", secret_file = "secret" }'


@pytest.mark.matrix
def test_a_request_over_the_default_limit_is_rejected(make_site):
    site, limit = make_site(), 8 << 20
    host = site.raw()
    assert host.post(host.tool_call("write", path="a", text="x" * limit)).status_code == 413
    assert code(host.call("write", path="a", text="x" * (limit - 200))) == OK and len(site.server.calls) == 1


def test_an_upstream_can_have_its_own_listener(make_site):
    site = make_site(options='listen = "127.0.0.1:0"')
    host = RawHost(f"{site.gateway.upstream_url('notes')}/mcp", site.run().api.token).initialized()
    assert text(host.call("write", path="a")).startswith("done")


@pytest.fixture
def check(binaries, tmp_path):
    def run(upstream, tool="", *args):
        config = f'listen = "127.0.0.1:0"\n[upstreams.notes]\n{upstream}\n'
        if not tool.startswith("["):
            config += tool_table("notes", "edit", "notes/{/path}")
        for name, content in {"gateway.toml": config + tool, "secret": "k3Zp9+Lm4Vw7Qx2Rt"}.items():
            (tmp_path / name).touch(mode=0o600)
            (tmp_path / name).write_text(content)
        return binaries.cli("gateway", "check", "--config", tmp_path / "gateway.toml", *args, check=False)

    return run


@pytest.mark.matrix_except("*hunter2*")
@pytest.mark.parametrize(
    ("upstream", "tool", "named"),
    [
        ("mcp.command = []", "", "mcp.command"),
        ('mcp.command = [""]', "", "mcp.command"),
        ('mcp.command = "server --flag"', "", "command"),
        (f"{COMMAND}\n{URL}", "", "mcp.url"),
        ('mcp.url = "notes.test/mcp"', "", "mcp.url"),
        ('mcp.url = "https://bot:hunter2@notes.test/mcp"', "", "mcp.url"),
        (f'{URL}\nmcp.env.A = "b"', "", "mcp.env"),
        (f"{COMMAND}\n{BEARER}", "", "mcp.secret_files"),
        (f'{COMMAND}\nmcp.env."A=B" = "c"', "", "A=B"),
        (f'{COMMAND}\nmcp.env.TOKEN = "b"\nmcp.secret_files.TOKEN = "secret"', "", "TOKEN"),
        (f'{COMMAND}\nmcp.secret_files.TOKEN = "absent-file"', "", "absent-file"),
        (f'{COMMAND}\nmcp.directory = "absent"', "", "mcp.directory"),
        (f"{COMMAND}\nmcp.reply_ms = 1999", "", "mcp.reply_ms"),
        (f"{COMMAND}\nmcp.reply_ms = 3600001", "", "mcp.reply_ms"),
        (f"{COMMAND}\nmcp.start_timeout_ms = 999", "", "mcp.start_timeout_ms"),
        (f"{COMMAND}\nmcp.start_timeout_ms = 600001", "", "mcp.start_timeout_ms"),
        (f"{URL}\nmcp.max_sessions = 0", "", "mcp.max_sessions"),
        (f"{COMMAND}\nmcp.args = []", "", "args"),
        (f'{COMMAND}\nurl = "https://notes.test"', "", "`url`"),
        (f'{COMMAND}\npreset = "github"', "", "preset"),
        (f'{COMMAND}\nhosts = ["notes.test"]', "", "`hosts`"),
        (f'{COMMAND}\nheaders = ["x-a"]', "", "`headers`"),
        (f'{COMMAND}\nmode = "explicit"', "", "`mode`"),
        ('url = "https://notes.test"', "", "`tools`"),
        (COMMAND, 'digest = "sha256:abc"', "tools.edit"),
        (COMMAND, 'kind = "delete"', "delete"),
        (COMMAND, 'method = "POST"', "method"),
        (COMMAND, "timeout_ms = 0", "timeout_ms"),
        (COMMAND, 'kind = "read"\nrepeatable = true', "repeatable"),
        (COMMAND, "[upstreams.notes.tools.edit]", "resource"),
        (COMMAND, tool_table("notes", "edit", "notes/{path}"), "tools.edit"),
        (COMMAND, tool_table("notes", "two words", "notes/all"), "tools.two words"),
    ],
)
def test_a_configuration_error_names_the_key(check, upstream, tool, named):
    result = check(upstream, tool)
    assert result.returncode != 0 and named in result.stderr, result.stderr
    assert "hunter2" not in result.stderr


def test_a_call_is_explained_without_starting_the_server(check, make_mock):
    mock = make_mock()
    command = f"mcp.command = {json.dumps(mock.command)}"
    result = check(command, "", "POST", "/notes/tools/edit", "--body", '{"path":"x/../a"}')
    assert result.returncode == 0 and "resource: notes/a\n" in result.stdout, result
    assert "digest" in result.stderr and mock.pids == []


@pytest.mark.parametrize("name", ["absent", "book"])
def test_reads_must_name_read_tools(make_mock, binaries, tmp_path, name):
    file = tmp_path / "gateway.toml"
    file.write_text('listen = "127.0.0.1:0"\n' + make_mock().table(write=f'reads = ["{name}"]'))
    finished = binaries.cli("gateway", "check", "--config", file, check=False)
    assert finished.returncode != 0 and "reads" in finished.stderr and name in finished.stderr
