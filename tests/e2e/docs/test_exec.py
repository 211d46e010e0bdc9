"""The examples of `ringfence exec` in the guides print what the pages show."""

import os
import re
import subprocess
from contextlib import closing

import pytest

from gateway.presets.git_servers import OWNER, HttpBackend
from harness import reserve_port, wait_until

from .pages import blocks


def pattern(text):
    return ".+".join(map(re.escape, text.split("…")))


@pytest.fixture
def shell(tmp_path, binaries, spawn, cleanup):
    """Start a script in an empty home. Both of its streams go to the file `output`."""
    env = {
        "PATH": f"{binaries.ringfence.parent}:{os.environ['PATH']}",
        "HOME": str(tmp_path),
        "XDG_STATE_HOME": str(tmp_path / "state"),
        "no_proxy": "*",
        "GIT_CONFIG_NOSYSTEM": "1",
    }

    def start(script):
        process = spawn(
            "bash", "-euo", "pipefail", "-c", f"exec >output 2>&1\n{script}", cwd=tmp_path, env=env
        )
        cleanup.callback(process.kill)
        return process

    return start


@pytest.fixture
def run(shell, tmp_path):
    def run(script, status=0):
        code = shell(script).wait(120)
        output = (tmp_path / "output").read_text()
        assert code == status, output
        return output

    return run


@pytest.fixture
def up(tmp_path, binaries, spawn):
    """Start the cluster with the options of a documented `up` command."""

    def start(command):
        options = command.split("#")[0].split(" up", 1)[1].split()
        env = {"XDG_STATE_HOME": str(tmp_path / "state")}
        cluster = spawn(binaries.ringfence, "up", *options, "--port", 0, cwd=tmp_path, env=env)
        wait_until("the gateway listens", lambda: "listening" in cluster.stdout or not cluster.running)
        assert cluster.running, cluster.stderr

    return start


@pytest.mark.parametrize(
    "pages",
    [
        ["guides/exec.md", "reference/exec.md", "guides/exec-once.md"],
        ["guides/confine.md"],
        ["guides/gateway-rules.md"],
        ["guides/undo.md"],
    ],
    ids=lambda pages: pages[0],
)
def test_guide_on_the_sample_store(tmp_path, up, run, pages):
    start = blocks("guides/exec.md", "sh")[0]
    commands = [block for page in pages for block in blocks(page, "sh") if block != start]
    expected = "".join(block for page in pages for block in blocks(page, "text"))
    if "guides/gateway-rules.md" in pages:
        (tmp_path / "policy.yaml").write_text(blocks("guides/gateway-rules.md", "yaml")[0])

    up(start)
    # A reader sees the link before approving.
    link = 'until tail -n 1 output | grep -q "waiting for approval"; do sleep 0.05; done\n'
    output = run("".join(block + link if block.endswith("&\n") else block for block in commands))
    assert re.fullmatch(pattern(expected), output), output


def test_git_preset_guide(tmp_path, up, run):
    page, host = "guides/gateway-presets.md", "https://git.example.com"
    add, start, commands = blocks(page, "sh")

    with closing(HttpBackend(tmp_path / "server")) as server:
        server.root.mkdir()
        server.create("app")

        def branches():
            command = ["git", "-C", server.root / OWNER / "app.git", "branch", "--format=%(refname:short)"]
            return subprocess.check_output(command, env=server.env, text=True).split()

        run(f"echo {server.password} | {add.replace(host, server.url)}")
        config = tmp_path / "gateway.toml"
        config.write_text(config.read_text().replace(':7300"', f':{reserve_port()}"'))
        assert "is valid" in run("ringfence gateway check")
        (tmp_path / ".gitconfig").write_text("[user]\nname = test\nemail = test@example.com\n")
        up(start)
        output = run(commands.replace(host, server.url), status=1)
        assert re.search(pattern(blocks(page, "text")[0]), output), output
        assert branches() == ["agent/fix"]
