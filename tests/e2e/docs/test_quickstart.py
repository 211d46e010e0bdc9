"""The quickstart's commands print what it shows. Only the ports and `cargo run` are substituted."""

import shlex

from harness import reserve_port, wait_until

from .pages import blocks


def test_quickstart(tmp_path, binaries, spawn):
    up, service, *commands = blocks("quickstart.md", "sh")
    (tmp_path / "target").mkdir()
    (tmp_path / "target/release").symlink_to(binaries.ringfence.parent)

    def cargo_run(command, banner):
        match shlex.split(command.replace("\\\n", "")):
            case ["cargo", "run", "--release", "--", *args]:
                program = binaries.ringfence
            case ["cargo", "run", "--release", "--example", name, "--", *args]:
                program = binaries.example(name)
            case _:
                raise AssertionError(f"unexpected command: {command}")
        process = spawn(program, *args, cwd=tmp_path)
        wait_until(f"{program.name} starts", lambda: "\n" in process.stdout or not process.running)
        assert process.stdout.startswith(banner), process.stderr
        return process.stdout.split()[1]

    node = cargo_run(f"{up} --port 0", "ready").split(",")[0]
    listen = f"127.0.0.1:{reserve_port()}"

    def with_ports(text):
        return text.replace("http://127.0.0.1:7101", node).replace("127.0.0.1:8080", listen)

    def run(script):
        shell = spawn("bash", "-euo", "pipefail", "-c", script, cwd=tmp_path, env={"no_proxy": "*"})
        assert shell.wait(120) == 0, shell.stderr
        return shell.stdout

    cargo_run(with_ports(service), "listening")
    assert run(with_ports("".join(commands))) == "".join(blocks("quickstart.md", "text"))
    assert run(blocks("../README.md", "sh")[1]).startswith("fence ")
