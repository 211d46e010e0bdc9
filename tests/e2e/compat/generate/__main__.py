"""Command line of the fixture generator."""

import argparse
import os
import tempfile
import time
from datetime import UTC, datetime
from pathlib import Path

from harness import Binaries

from . import node, peers, up

GROUPS = {"peers": peers.write, "node": node.write, "up": up.write}
# A restore rejects a backup from the future. With a date in the past, every fixture token has also expired
# from the start, so no test can begin to fail as time passes.
WRITTEN_AT = datetime(2024, 1, 1, tzinfo=UTC)


def backdate_child_processes() -> None:
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
    if library is None:
        raise SystemExit("libfaketime is missing; install the `libfaketime` package")
    offset_s = int(WRITTEN_AT.timestamp() - time.time())
    os.environ.update(LD_PRELOAD=str(library), FAKETIME=f"{offset_s:+}", FAKETIME_DONT_FAKE_MONOTONIC="1")


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/write-fixtures")
    parser.add_argument("binaries", type=Path, help="directory with the release's ringfence and examples/")
    parser.add_argument("output", type=Path, help="directory for the fixtures")
    parser.add_argument("--only", choices=GROUPS, help="group of fixtures to write. Default: all")
    args = parser.parse_args()
    args.output.mkdir(parents=True, exist_ok=True)
    backdate_child_processes()
    with tempfile.TemporaryDirectory() as scratch:
        for name in [args.only] if args.only else GROUPS:
            print(f"writing {name}", flush=True)
            GROUPS[name](Binaries(args.binaries), Path(scratch, name), args.output)


if __name__ == "__main__":
    main()
