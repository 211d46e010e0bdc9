"""Command line of the fixture generator."""

import argparse
import os
import tempfile
from pathlib import Path

from harness import Binaries

from ..clock import WRITTEN_AT_S, backdated
from . import (
    added,
    archived_jobs,
    compressed,
    credentials,
    membership,
    node,
    peers,
    permanent_keys,
    protected,
    queue,
    rust,
    settings,
    transparent,
    up,
)
from .build import Build

GROUPS = {
    "peers": peers.write,
    "node": node.write,
    "membership": membership.write,
    "compressed": compressed.write,
    "settling": transparent.write_settling,
    "archived-jobs": archived_jobs.write,
    "permanent-keys": permanent_keys.write,
    "queue": queue.write,
    "protected": protected.write,
    "up": up.write,
    "added": added.write,
    "credentials": credentials.write,
    "settings": settings.write,
    "rust": rust.write,
}
# These groups are large, and an earlier release's files cover their formats while those are unchanged.
ON_REQUEST = {"compressed", "permanent-keys"}


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/write-fixtures")
    parser.add_argument("binaries", type=Path, help="directory with the release's ringfence and examples/")
    parser.add_argument("source", type=Path, help="the release's source tree, with the TypeScript SDK built")
    parser.add_argument("output", type=Path, help="directory for the fixtures")
    parser.add_argument(
        "--only", choices=GROUPS, help="group of fixtures to write. Default: all but the large ones"
    )
    args = parser.parse_args()
    args.output.mkdir(parents=True, exist_ok=True)
    build = Build(Binaries(args.binaries), args.source)
    os.environ.update(backdated(WRITTEN_AT_S))
    with tempfile.TemporaryDirectory() as scratch:
        for name in [args.only] if args.only else [name for name in GROUPS if name not in ON_REQUEST]:
            print(f"writing {name}", flush=True)
            GROUPS[name](build, Path(scratch, name), args.output)


if __name__ == "__main__":
    main()
