"""Progress bars, shell completions and man pages."""

import os
import pty
import subprocess
import termios
from contextlib import suppress

import pytest

from harness.process import environment

ERASE_LINE = "\x1b[2K"


def stderr_on_a_terminal(command, env):
    controller, terminal = pty.openpty()
    termios.tcsetwinsize(terminal, (24, 100))
    env = environment(env | {"TERM": "xterm"})
    child = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=terminal, env=env, text=True)
    os.close(terminal)
    output = b""
    # Linux reports the end of a terminal's output as EIO.
    with suppress(OSError):
        while chunk := os.read(controller, 4096):
            output += chunk
    os.close(controller)
    assert "\x1b" not in child.communicate()[0] and child.returncode == 0, output
    return output.decode()


def stderr_on_a_pipe(command, env):
    env = environment(env | {"TERM": "xterm"})
    return subprocess.run(command, capture_output=True, env=env, check=True).stderr.decode()


@pytest.mark.matrix
@pytest.mark.parametrize(("run", "has_bar"), [(stderr_on_a_terminal, True), (stderr_on_a_pipe, False)])
def test_progress_is_shown_only_on_a_terminal(deployment, profile, make_deployment, tmp_path, run, has_bar):
    backup, export = tmp_path / "backup", tmp_path / "export"
    for directory, *arguments in [
        (deployment.client, "cluster", "backup", backup),
        (deployment.client, "cluster", "restore", backup, "--config", make_deployment().nodes[0].config_file),
        (profile, "audit", "export", export),
        (profile, "audit", "verify", export),
    ]:
        stderr = run([deployment.binaries.ringfence, *arguments], {"RINGFENCE_DIR": str(directory)})
        assert (ERASE_LINE in stderr, "\r" in stderr) == (has_bar, has_bar), (arguments, stderr)


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish", "elvish", "powershell"])
def test_completions_list_the_commands(binaries, shell):
    assert "doctor" in binaries.cli("completions", shell).stdout


@pytest.mark.matrix
def test_bash_completes_a_subcommand(binaries):
    script = binaries.cli("completions", "bash").stdout
    script += "COMP_WORDS=(ringfence cluster ini); COMP_CWORD=2\n"
    script += '_ringfence ringfence ini cluster; echo "$COMPREPLY"'
    assert subprocess.run(["bash"], input=script, capture_output=True, text=True).stdout == "init\n"


def test_man_pages_cover_the_subcommands(binaries, tmp_path):
    binaries.cli("man", tmp_path / "man1")
    for name in ["ringfence", "ringfence-doctor", "ringfence-cluster-init", "ringfence-lease-exec"]:
        assert f".TH {name} 1" in (tmp_path / f"man1/{name}.1").read_text()
    assert r"\-\-node" in (tmp_path / "man1/ringfence-cluster-init.1").read_text()
