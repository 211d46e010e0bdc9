"""Measure the start and the idle cost of the cluster that `gateway add --global` runs in the background."""

import argparse
import os
import signal
import subprocess
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path

from gateway.first_use.user import User
from gateway.presets.git_servers import HttpBackend
from harness import Binaries

from .gateway import MIB, heading, median_and_range, row


def time_exec(user: User) -> float:
    start = time.perf_counter()
    subprocess.run([*user.prefix, "ringfence", "exec", "--", "true"], stdin=subprocess.DEVNULL, check=True)
    return time.perf_counter() - start


def measure_starts(user: User, rounds: int) -> None:
    for name, prepare in (
        ("after `down`", lambda: user.run("ringfence down")),
        ("after a crash", user.kill_background),
        ("with the cluster running", lambda: None),
    ):
        elapsed_s = []
        for _ in range(rounds):
            prepare()
            elapsed_s.append(time_exec(user))
        row(f"`exec -- true` {name}, median and range", f"{median_and_range(elapsed_s)} s")


def cpu_s(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    user_ticks, system_ticks = map(int, fields[11:13])
    return (user_ticks + system_ticks) / os.sysconf("SC_CLK_TCK")


def disk_bytes(user: User) -> int:
    return sum(512 * file.stat().st_blocks for file in user.data.rglob("*"))


def measure_idle(user: User, idle_s: int) -> None:
    [gateway], [node] = user.background("up"), user.background("serve")
    before_s, before_bytes = {pid: cpu_s(pid) for pid in (node, gateway)}, disk_bytes(user)
    time.sleep(idle_s)
    for name, pid in (("node", node), ("gateway", gateway)):
        row(f"CPU use of the idle {name}", f"{(cpu_s(pid) - before_s[pid]) / idle_s:.2%} of a core")
    row("Disk use", f"{disk_bytes(user) / MIB:.1f} MiB")
    row(f"Its growth in {idle_s} idle seconds", f"{disk_bytes(user) - before_bytes:,} bytes")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=10, help="Starts of each kind. Default: 10.")
    parser.add_argument("--idle-seconds", type=int, default=60, help="Length of the idle time. Default: 60.")
    args = parser.parse_args()
    if min(args.rounds, args.idle_seconds) <= 0:
        parser.error("--rounds and --idle-seconds must be positive")

    # The cluster has its own process group, so only unwinding stops it.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with ExitStack() as cleanup:
        directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="ringfence-bench-")))
        user = User.create(directory, Binaries.from_environment(), cleanup)
        user.add_host(cleanup.enter_context(closing(HttpBackend(directory))))
        heading("Measurement", "Result")
        measure_starts(user, args.rounds)
        measure_idle(user, args.idle_seconds)


if __name__ == "__main__":
    main()
