"""The examples of `ringfence exec` in the guides print what the pages show."""

import os
import re
import subprocess
from contextlib import closing

import pytest

from gateway.presets.git_servers import OWNER, HttpBackend
from harness import reserve_port, wait_until

from .pages import blocks

REQUIRE_APPROVAL = """\
echo 'rules: [{scope: release/prod, approval: per_operation}]' >policy.yaml
ringfence policy put policy.yaml --if-match 0 >/dev/null
"""
APPROVE = """\
pending() { ringfence approval list --state pending --output json | jq -r ".items[0].$1"; }
ringfence approval approve "$(pending id)" --fingerprint "$(pending fingerprint)" >/dev/null; wait
"""
DEPLOYED_ONCE = """\
ringfence: the command is waiting for approval: http://…/ui/approvals/…
deployed
ringfence: the command was not run: op_… with the key deploy-a1b2c3 is succeeded
"""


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


def wait_for_link(command):
    """A reader sees the link of a command in the background before approving it."""
    link = 'until tail -n 1 output | grep -q "waiting for approval"; do sleep 0.05; done\n'
    return command + link if command.endswith("&\n") else command


@pytest.mark.matrix_except("undo")
@pytest.mark.parametrize("guide", ["exec", "confine", "gateway-rules", "undo"])
def test_guide_on_the_sample_store(tmp_path, up, run, guide):
    page, start = f"guides/{guide}.md", blocks("guides/exec.md", "sh")[0]
    if guide == "gateway-rules":
        (tmp_path / "policy.yaml").write_text(blocks(page, "yaml")[0])

    up(start)
    output = run("".join(wait_for_link(block) for block in blocks(page, "sh") if block != start))
    assert re.fullmatch(pattern("".join(blocks(page, "text"))), output), output


def test_an_approved_script_runs_once(tmp_path, up, run):
    [deploy] = blocks("reference/exec.md", "sh")
    (tmp_path / "deploy.sh").write_text("echo deployed\n")

    up(blocks("guides/exec.md", "sh")[0])
    output = run(REQUIRE_APPROVAL + wait_for_link(f"{deploy.strip()} &\n") + APPROVE + deploy)
    assert re.fullmatch(pattern(DEPLOYED_ONCE), output), output


def test_an_agent_is_limited_to_its_branches(tmp_path, up, run):
    page = "guides/coding-agent.md"
    agent = blocks(page, "sh")[-1].replace(" my-agent\n", "")

    with closing(HttpBackend(tmp_path / "server")) as server:
        server.root.mkdir()
        server.create("app")

        def branches():
            command = ["git", "-C", server.root / OWNER / "app.git", "branch", "--format=%(refname:short)"]
            return subprocess.check_output(command, env=server.env, text=True).split()

        url = f"{server.url}/{OWNER}/app.git"
        run(f"echo {server.password} | ringfence gateway add git {url} --username {OWNER}")
        config = tmp_path / "gateway.toml"
        config.write_text(config.read_text().replace(':7300"', f':{reserve_port()}"'))
        assert "is valid" in run("ringfence gateway check")
        (tmp_path / ".gitconfig").write_text("[user]\nname = test\nemail = test@example.com\n")
        up("ringfence up")
        run(f"{agent} git clone -q {url}; git -C app commit -q --allow-empty -m first")
        run(f"{agent} git -C app push -q origin HEAD:refs/heads/agent/fix")
        output = run(f"{agent} git -C app push -q origin HEAD:refs/heads/release", status=1)
        assert re.search(pattern(blocks(page, "text")[0]), output), output
        assert branches() == ["agent/fix"]
