"""Stands in for systemctl: runs a unit's ExecStart with its user, environment and state directories.

Usage: systemctl.py DIRECTORY VERB [--now] UNIT. The directory receives UNIT.pid and UNIT.log. There is no
sandbox, and a service that exits stays down, so that a restart cannot hide a crash.
"""

import ctypes
import os
import select
import shlex
import signal
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

SYS_PIDFD_OPEN = 434


def pidfd_open(pid: int) -> int:
    """conda-forge builds Python without `os.pidfd_open`."""
    descriptor: int = ctypes.CDLL(None, use_errno=True).syscall(SYS_PIDFD_OPEN, pid, 0)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), f"pidfd_open({pid}) failed")
    return descriptor


def setting(unit: str, key: str) -> list[str]:
    lines = Path(f"/usr/lib/systemd/system/{unit}.service").read_text().splitlines()
    values = [line.removeprefix(f"{key}=") for line in lines if line.startswith(f"{key}=")]
    return shlex.split(" ".join(values))


def spawn(directory: Path, unit: str, notify_socket: str) -> int:
    [user], [group], [mode] = (setting(unit, key) for key in ("User", "Group", "StateDirectoryMode"))
    state = [f"/var/lib/{name}" for name in setting(unit, "StateDirectory")]
    subprocess.run(["install", "-d", "-m", mode, "-o", user, "-g", group, *state], check=True)
    variables = [f"STATE_DIRECTORY={':'.join(state)}", f"NOTIFY_SOCKET={notify_socket}"]
    with (directory / f"{unit}.log").open("ab") as log:
        return subprocess.Popen(
            ["env", "-i", "-C", "/", *variables, *setting(unit, "Environment"), *setting(unit, "ExecStart")],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            user=user,
            group=group,
            extra_groups=[],
            umask=int(setting(unit, "UMask")[0], 8),
            start_new_session=True,
        ).pid


def start(directory: Path, unit: str) -> None:
    pid_file = directory / f"{unit}.pid"
    if pid_file.exists():
        return
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifications:
        path = f"/run/notify-{os.getpid()}"
        notifications.bind(path)
        Path(path).chmod(0o666)
        pid = spawn(directory, unit, path)
        pid_file.write_text(str(pid))
        exited = pidfd_open(pid)
        while exited not in select.select([notifications.fileno(), exited], [], [])[0]:
            if b"READY=1" in notifications.recv(4096):
                return
    pid_file.unlink()
    sys.exit(f"{unit} failed to start:\n{(directory / f'{unit}.log').read_text()[-2000:]}")


def stop(pid_file: Path, signal_number: int = signal.SIGTERM) -> None:
    with (
        suppress(FileNotFoundError, ProcessLookupError),
        open(pidfd_open(pid := int(pid_file.read_text()))) as process,
    ):
        os.kill(pid, signal_number)
        exit_event = select.poll()
        exit_event.register(process, select.POLLIN)
        exit_event.poll()
    pid_file.unlink(missing_ok=True)


def main() -> None:
    directory, verb, unit = Path(sys.argv[1]), " ".join(sys.argv[2:-1]), sys.argv[-1]
    if verb not in ("enable --now", "disable --now", "restart"):
        sys.exit(f"the test's systemctl does not support `{verb}`")
    if verb != "enable --now":
        stop(directory / f"{unit}.pid")
    if verb != "disable --now":
        start(directory, unit)


if __name__ == "__main__":
    main()
