"""Measure the disk space that a small gateway write takes on a node, in each mode."""

import argparse
import asyncio
import signal
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from harness import Binaries, Node

from .gateway import BenchmarkError, Load, heading, row, writer
from .gateway_site import MODES, Site, Upstreams

# Enough to fill the first segments, and the operations that stay in memory.
WARM_UP_WRITES = 10_000
STEP_S = 0.5
QUIET_S = 2


def usage(node: Node) -> dict[str, int]:
    """Return the bytes by kind of file, without the newest segments, which are allocated in advance."""

    def size(*patterns: str) -> int:
        return sum(file.stat().st_size for pattern in patterns for file in node.data_dir.glob(pattern))

    def full_segments(journal: str) -> int:
        return sum(file.stat().st_size for file in sorted(node.data_dir.glob(f"{journal}/*.wal"))[:-1])

    return {
        "Audit journal": full_segments("audit"),
        "Archive": full_segments("archive"),
        "Indexes": size("audit/*.idx", "archive/*.idx", "archive/*.ops", "archive-index/*/tables/*"),
    }


def settled_usage(site: Site) -> dict[str, int]:
    """Return the usage once the background work has stopped changing it."""
    # The first listing builds the indexes of the archive.
    site.runs[0].call("GET", "/v1/operations?limit=1")
    while True:
        before = usage(site.leader)
        time.sleep(QUIET_S)
        if usage(site.leader) == before:
            return before


def write(load: Load, count: int) -> int:
    """Return the number of writes, which is at least `count`."""
    done = 0
    while done < count:
        done += len(asyncio.run(load.measure(STEP_S)).latencies_s)
    return done


def measure(mode: str, writes: int) -> dict[str, float]:
    with ExitStack() as cleanup:
        directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="ringfence-bench-")))
        site = Site.start(
            directory, Binaries.from_environment(), Upstreams.start(directory, cleanup).config(), cleanup, 1
        )
        load = Load(mode, site.gateway.url, writer(mode), site.runs, 1)
        write(load, WARM_UP_WRITES)
        before = settled_usage(site)
        done = write(load, writes)
        return {kind: (size - before[kind]) / done for kind, size in settled_usage(site).items()}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--writes", type=int, default=200_000, help="Writes per mode. Default: 200000.")
    args = parser.parse_args()
    if args.writes <= 0:
        parser.error("--writes must be positive")
    # The servers have their own process groups, so only unwinding stops them.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        results = {mode: measure(mode, args.writes) for mode in MODES}
    except BenchmarkError as error:
        raise SystemExit(f"benchmark failed: {error}") from None
    heading("Bytes per write", *results[MODES[0]], "Total")
    for mode, sizes in results.items():
        total = sum(sizes.values())
        cells = (f"{size:,.0f}" for size in (*sizes.values(), total))
        row(f"{mode.capitalize()} mode", *cells)


if __name__ == "__main__":
    main()
