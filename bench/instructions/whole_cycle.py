"""Count the instructions and allocations of whole lease cycles, on three nodes under callgrind.

The counts include HTTP, Raft, the log and the journal. Batching makes them vary by a few percent.
The program is that in RINGFENCE_BIN_DIR.
"""

import argparse
import os
import re
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import httpx

from harness import Binaries, Cluster

CLIENTS = 64
CYCLES_PER_CLIENT = 20
TIMEOUT_S = 300
CONFIG = {"raft.heartbeat_ms": 1000, "raft.election_ms": 4000, "raft.compare_every_ms": 0}
CALLGRIND = ["valgrind", "-q", "--tool=callgrind", "--compress-strings=no"]
# The functions through which Rust allocates. Those of mimalloc change with its releases.
ALLOCATION = re.compile(r"^cfn=__rustc::__rust_(?:alloc|alloc_zeroed|realloc)\ncalls=(\d+)", re.MULTILINE)
INSTRUCTIONS = re.compile(r"^totals: (\d+)", re.MULTILINE)


def connect(url: str, token: str) -> httpx.Client:
    headers = {"Authorization": f"Bearer {token}"}
    return httpx.Client(base_url=url, headers=headers, timeout=TIMEOUT_S, verify=False, trust_env=False)


def create(client: httpx.Client, path: str, body: object) -> Any:
    return (
        client.post(path, json=body, headers={"Idempotency-Key": os.urandom(16).hex()})
        .raise_for_status()
        .json()
    )


def run_cycles(clients: list[httpx.Client], cycles: int) -> None:
    def work(number: int) -> None:
        entry = {"scope": f"bench/own-{number}", "mode": "exclusive", "actions": ["write"]}
        for _ in range(cycles):
            lease = create(clients[number], "/v1/leases", {"write_set": [entry], "ttl_ms": 60_000})
            clients[number].delete(f"/v1/leases/{lease['id']}").raise_for_status()

    with ThreadPoolExecutor(len(clients)) as pool:
        list(pool.map(work, range(len(clients))))
    # The journal threads write their last records after the responses.
    time.sleep(1)


def record(directory: Path) -> None:
    with closing(Cluster(directory, Binaries.from_environment(), 3, CONFIG)) as cluster:
        for node in cluster.nodes:
            node.wrapper = [*CALLGRIND, f"--callgrind-out-file={directory}/{node.id}.out"]
            node.env["RINGFENCE_LOG"] = "error"
        urls = cluster.start(TIMEOUT_S).urls
        orchestrator = connect(urls[0], cluster.role("orchestrator", "bench").token)
        runs = [create(orchestrator, "/v1/runs", {"name": "bench"}) for _ in range(CLIENTS)]
        clients = [connect(urls[number % len(urls)], run["token"]) for number, run in enumerate(runs)]

        pids = [str(node.process.pid) for node in cluster.nodes]
        for cycles, command in ((5, "--zero"), (CYCLES_PER_CLIENT, "--dump")):
            run_cycles(clients, cycles)
            subprocess.run(["callgrind_control", command, *pids], check=True, capture_output=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--keep", type=Path, help="an empty directory that gets the profiles, for callgrind_annotate"
    )
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary:
        directory = options.keep or Path(temporary)
        record(directory)
        profiles = "".join((directory / f"{node}.out.1").read_text() for node in (1, 2, 3))

    for name, pattern in (("whole-cycle", INSTRUCTIONS), ("allocations", ALLOCATION)):
        count = sum(map(int, pattern.findall(profiles))) // (CLIENTS * CYCLES_PER_CLIENT)
        if not count:
            raise SystemExit(f"the profiles have no count for {name}; check that the program has its symbols")
        print(name, count)


if __name__ == "__main__":
    main()
