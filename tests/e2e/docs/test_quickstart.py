"""The quickstart's commands print what it shows. Only the ports and `scripts/run` are substituted."""

from harness import wait_until

from .pages import blocks


def test_quickstart(tmp_path, binaries, spawn):
    up, *commands = blocks("quickstart.md", "sh")
    (tmp_path / "target").mkdir()
    (tmp_path / "target/debug").symlink_to(binaries.ringfence.parent)

    assert up.startswith("scripts/run ")
    cluster = spawn(binaries.ringfence, *up.split()[1:], "--port", 0, cwd=tmp_path)
    wait_until("the cluster starts", lambda: "\n" in cluster.stdout or not cluster.running)
    assert cluster.stdout.startswith("ready"), cluster.stderr
    node = cluster.stdout.split()[1].split(",")[0]

    def run(script):
        script = script.replace("http://127.0.0.1:7101", node)
        shell = spawn("bash", "-euo", "pipefail", "-c", script, cwd=tmp_path, env={"no_proxy": "*"})
        assert shell.wait(120) == 0, shell.stderr
        return shell.stdout

    assert run("".join(commands)) == "".join(blocks("quickstart.md", "text"))
