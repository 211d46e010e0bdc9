"""`gateway init --mcp` drafts a configuration that is valid and works without edits."""

import json
import tomllib

import pytest

from .hosts import Endpoint
from .servers import everything, filesystem, serve_everything


@pytest.fixture
def check(binaries, tmp_path):
    """Run `gateway check` on a configuration, and return all of its output."""

    def run(config, *request):
        file = tmp_path / "gateway.toml"
        file.write_text(config)
        result = binaries.cli("gateway", "check", "--config", file, *request)
        return result.stdout + result.stderr

    return run


@pytest.mark.matrix
@pytest.mark.parametrize(
    "server",
    [
        "filesystem",
        "git",
        "everything",
        "everything over HTTP",
    ],
)
def test_a_draft_is_valid_and_works(
    draft, check, make_gateway, agent, connect, spawn, notes, repository, server
):
    command, tool, arguments = {
        "filesystem": (filesystem(notes), "write_file", {"path": str(notes / "new.txt"), "content": "a"}),
        "git": (repository.command, "git_commit", repository.arguments(message="A")),
    }.get(server, (everything(), "toggle-subscriber-updates", {}))
    if server.endswith("HTTP"):
        direct = Endpoint(serve_everything(spawn))
        config = draft("tools", (), "--upstream-url", direct.url)
    else:
        direct, config = Endpoint(command=command), draft("tools", command)

    assert "guesses are not reviewed" in check(config)
    assert "warning" not in check(config.replace("# Guess:", "# Checked:"))
    assert "tools/all" in check(config, "POST", f"/tools/tools/{tool}", "--body", json.dumps(arguments))
    drafted = tomllib.loads(config)["upstreams"]["tools"]["tools"]
    assert all(settings["digest"].startswith("sha256:") for settings in drafted.values())
    left_out = connect(direct).tools().keys() - drafted.keys()
    assert left_out == ({"get-env", "simulate-research-query"} if "everything" in server else set())
    assert all(f"# [upstreams.tools.tools.{name}]" in config for name in left_out)

    host = agent(make_gateway(config), "tools")
    assert host.tools().keys() == drafted.keys()
    assert host.succeed(tool, **arguments)
