"""The commands and the host entry of docs/guides/mcp.md work as printed."""

import json
import os
import re
import tomllib
from contextlib import AsyncExitStack

import anyio
import pytest

from harness import REPOSITORY, reserve_port, wait_until

from .pages import blocks

pytestmark = pytest.mark.matrix

PAGE = "guides/mcp.md"
VARIABLES = 'mcp.env.LOG_LEVEL = "info"\nmcp.secret_files.API_TOKEN = "api.token"\n'
LIST_ARGUMENTS = """\
export RINGFENCE_DIR="$PWD/ringfence-data"
echo '{"jsonrpc": "2.0", "id": 1, "method": "tools/list"}' | ringfence mcp --upstream notes |
  jq -c '.result.tools[] | select(.name == "write_file") | .inputSchema.properties | keys'
"""


def pattern(text):
    return ".+".join(map(re.escape, text.strip().split("…")))


async def overwrite_after_a_stale_read(entry, path):
    """Return the first agent's result."""
    # At the top, this import would cost every worker a second.
    from mcp import ClientSession, StdioServerParameters, stdio_client

    async with AsyncExitStack() as cleanup:

        async def connect():
            streams = await cleanup.enter_async_context(stdio_client(StdioServerParameters(**entry)))
            session = await cleanup.enter_async_context(ClientSession(*streams))
            await session.initialize()
            return session

        first, second = await connect(), await connect()
        with anyio.fail_after(60):
            await first.call_tool("read_text_file", {"path": path})
            await second.call_tool("write_file", {"path": path, "content": "second"})
            return await first.call_tool("write_file", {"path": path, "content": "first"})


def test_guide(tmp_path, binaries, spawn):
    env = {"PATH": f"{binaries.ringfence.parent}:{os.environ['PATH']}", "no_proxy": "*"}

    def start(script):
        return spawn("bash", "-euo", "pipefail", "-c", script, cwd=tmp_path, env=env)

    def run(script):
        shell = start(script)
        assert shell.wait(120) == 0, shell.stderr
        return shell.stdout

    draft, up = blocks(PAGE, "sh")
    [table] = blocks(PAGE, "toml")
    [rejection] = blocks(PAGE, "text")
    install, draft = draft.split("\n", 1)
    modules, package = REPOSITORY / "target/tools/mcp/node_modules", install.split()[-1].rsplit("@", 1)
    assert json.loads((modules / package[0] / "package.json").read_text())["version"] == package[1]
    (tmp_path / "node_modules").symlink_to(modules)
    run(draft)
    file = tmp_path / "gateway.toml"
    config = file.read_text().replace("127.0.0.1:7300", f"127.0.0.1:{reserve_port()}")
    assert re.search(pattern(table), config), config
    file.write_text(config)

    cluster = start(f"exec {up.strip()} --port 0")
    wait_until("the gateway listens", lambda: "listening" in cluster.stdout or not cluster.running)
    assert json.loads(run(LIST_ARGUMENTS)) == ["content", "path", "slot"]
    entry = json.loads(blocks(PAGE, "json")[0].replace("/path/to", str(tmp_path)))["mcpServers"]["notes"]
    plan = tmp_path / "notes/plan.txt"
    result = anyio.run(overwrite_after_a_stale_read, {**entry, "env": env}, str(plan))
    assert re.fullmatch(pattern(rejection), result.content[0].text), result
    assert plan.read_text() == "second"
    assert cluster.stop() == 0

    digest = tomllib.loads(config)["upstreams"]["notes"]["tools"]["write_file"]["digest"]
    config = config.replace("[upstreams.notes]\n", f"[upstreams.notes]\n{VARIABLES}")
    file.write_text(config.replace(digest, f"sha256:{'0' * 64}"))
    (tmp_path / "api.token").write_text("Xq7-notes-9fK2mW4z")
    assert f'digest = "{digest}"' in run("ringfence gateway tools notes || true")
