"""Runs the soak of agents' jobs on a shared shop, with the binaries in RINGFENCE_BIN_DIR or target/debug."""

import argparse
import json
import os
import secrets
import signal
import sys
import time
from dataclasses import asdict
from pathlib import Path

from harness import REPOSITORY, Binaries
from harness.process import NO_SYSTEM_CAS, environment

from .checker import activity, check, check_log, damage
from .run import run


def main() -> int:
    parser = argparse.ArgumentParser("scripts/chaos shop", description=__doc__)
    parser.add_argument("--seconds", type=int, default=60, help="duration of the faults. Default: 60")
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10_000), help="default: random")
    parser.add_argument("--directory", type=Path, help="new directory for the logs. Default: in target/chaos")
    parser.add_argument(
        "--nodes", type=int, choices=(1, 3), default=3, help="a sole node has no faults. Default: 3"
    )
    parser.add_argument(
        "--unguarded", action="store_true", help="run without ringfence, and only count the damage"
    )
    options = parser.parse_args()
    directory = (options.directory or REPOSITORY / f"target/chaos/shop-{time.time_ns()}").absolute()
    directory.mkdir(parents=True)
    print(f"seed {options.seed}, logs in {directory}", flush=True)

    binaries = Binaries.from_environment()
    env = environment({"HOME": str(directory), "no_proxy": "*", "C_FORCE_ROOT": "1", **NO_SYSTEM_CAS})
    os.environ.clear()
    os.environ.update(env)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))

    nodes = 0 if options.unguarded else options.nodes
    history = run(directory, binaries, options.seed, options.seconds, nodes)
    (directory / "history.json").write_text(json.dumps(asdict(history)))
    for counts in (activity(history), damage(history)):
        print(", ".join(f"{name}: {count}" for name, count in counts.items()))

    findings = list(check_log(history)) if options.unguarded else check(history)
    for name, description in findings:
        print(f"FAILED, {name}: {description}")
    if not (findings or options.unguarded):
        print("passed")
    return 1 if findings else 0


if __name__ == "__main__":
    sys.exit(main())
