"""A Debian virtual machine without a network card, driven over a serial port."""

import base64
import os
import shlex
import socket
import time
from pathlib import Path

from harness import REPOSITORY, Process

IMAGE = REPOSITORY / "target/tools/vm"
PAYLOAD_DISK, SPARE_DISK = "/dev/nvme0n2", "/dev/nvme0n3"
# Emulation is slow, and slower still on a busy machine.
TIMEOUT_S = 300
# With fixed addresses, QEMU can reuse the code that it has translated for a program's previous run.
KERNEL_OPTIONS = (
    "root=/dev/nvme0n1 rootwait rw console=ttyS0 quiet no_timer_check tsc=reliable mitigations=off "
    "norandmaps systemd.debug_shell=ttyS1 systemd.hostname=a.example systemd.mask=getty.target"
)
# Reads one encoded script from each line, and prints its exit status and encoded output.
COMMAND_LOOP = (
    "stty raw -echo; export HOME=/root NO_COLOR=1; cd; echo started $?; while read -r line; do "
    "base64 -d <<<$line >/run/script; "
    f"setsid -w timeout {TIMEOUT_S} bash -euo pipefail /run/script </dev/null &>/run/output; "
    'echo "result $? $(base64 -w0 /run/output)"; rm /run/output; done\n'
)


def qemu_command(disks: list[Path], port: socket.socket) -> list[object]:
    command: list[object] = ["nice", "-n", max(0, 10 - os.nice(0))]
    command += ["qemu-system-x86_64", "-accel", "tcg", "-nic", "none"]
    command += ["-smp", 1, "-m", "2G", "-nodefaults", "-display", "none", "-snapshot"]
    command += ["-kernel", IMAGE / "vmlinuz", "-append", KERNEL_OPTIONS, "-serial", "stdio"]
    command += ["-chardev", f"socket,id=shell,fd={port.fileno()}", "-serial", "chardev:shell"]
    command += ["-device", "nvme,serial=disks"]
    for number, disk in enumerate(disks):
        command += ["-drive", f"file={disk},format=raw,if=none,id=disk{number}"]
        command += ["-device", f"nvme-ns,drive=disk{number},shared=off"]
    return command


class Machine:
    """Runs scripts as root. Writes to the disks are discarded. `directory` gets the logs."""

    def __init__(self, directory: Path, payload: Path) -> None:
        assert (IMAGE / "installed").exists(), f"{IMAGE} is missing; run `scripts/setup vm`"
        spare = directory / "spare.img"
        with spare.open("wb") as file:
            file.truncate(1 << 30)
        self._transcript = directory / "transcript.log"
        self._received = b""
        self._port, other = socket.socketpair()
        self._port.settimeout(TIMEOUT_S + 60)
        with other:
            command = qemu_command([IMAGE / "root.img", payload, spare], other)
            self._qemu = Process(command, directory / "qemu", pass_fds=[other.fileno()])

    def close(self) -> None:
        self._qemu.kill()
        self._port.close()

    def log_in(self) -> None:
        self._read_until(b"# ")
        self._port.sendall(COMMAND_LOOP.encode())
        self._read_until(b"started 0")
        self.wait_for("systemctl is-active dbus")

    def reboot(self) -> None:
        self._send("systemctl reboot; sleep infinity")
        self.log_in()

    def attempt(self, script: str) -> tuple[int, str]:
        """Return the exit status, and both output streams."""
        started = time.monotonic()
        self._send(script)
        self._read_until(b"result ")
        status, _, encoded = self._read_until(b"\n").partition(b" ")
        output = base64.b64decode(encoded).decode(errors="replace").strip()
        with self._transcript.open("a") as file:
            print(f"[{time.monotonic() - started:.0f} s] $ {script.strip()}\n{output}", file=file)
        return int(status), output

    def run(self, script: str) -> str:
        status, output = self.attempt(script)
        assert status == 0, f"{script}\nexited with {status}:\n{output}\n{self._recent_log()}"
        return output

    def fail(self, script: str) -> str:
        status, output = self.attempt(script)
        assert status not in (0, 124), f"{script}\nexited with {status}:\n{output}\n{self._recent_log()}"
        return output

    def wait_for(self, condition: str) -> str:
        """Repeat a command until it succeeds, and return its last output."""
        report = "output=; trap 'echo \"$output\"' EXIT"
        return self.run(f"{report}\nuntil output=$({{ {condition}; }} 2>&1); do sleep 2; done")

    def write(self, path: str, text: str) -> None:
        self.run(f"mkdir -p {Path(path).parent}; printf %s {shlex.quote(text)} >{path}")

    def _recent_log(self) -> str:
        return self.attempt("journalctl --lines=30 --output=cat")[1]

    def _send(self, script: str) -> None:
        self._port.sendall(base64.b64encode(script.encode()) + b"\n")

    def _read_until(self, marker: bytes) -> bytes:
        while marker not in self._received:
            data = self._port.recv(1 << 16)
            assert data, f"QEMU has exited: {self._qemu.stderr}"
            self._received += data
        before, _, self._received = self._received.partition(marker)
        return before
