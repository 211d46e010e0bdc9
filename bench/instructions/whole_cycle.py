"""Count the instructions and allocations of whole lease cycles, on three nodes under callgrind.

The counts include HTTP, Raft, the log and the journal. Batching makes them vary by a few percent.
"""

import argparse
import os
import re
import socket
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import httpx

CLIENTS = 64
CYCLES_PER_CLIENT = 20
TIMEOUT_S = 300
OPERATOR = "operator-token-of-the-instruction-benchmark"
CONFIG = """
node = {{ id = {node}, data_dir = "node-{node}" }}
api.listen = "127.0.0.1:{api}"
peer.listen = "127.0.0.1:{peer}"
cluster.initial = {initial}
raft = {{ heartbeat_ms = 1000, election_ms = 4000, compare_every_ms = 0 }}
auth.operator_token_file = "operator.token"
signing.key_files = ["signing.pem"]
audit.key_file = "audit.key"
"""
# The functions through which Rust allocates. Those of mimalloc change with its releases.
ALLOCATION = re.compile(r"^cfn=__rustc::__rust_(?:alloc|alloc_zeroed|realloc)\ncalls=(\d+)", re.MULTILINE)
INSTRUCTIONS = re.compile(r"^totals: (\d+)", re.MULTILINE)


def free_ports(count: int) -> list[int]:
    with ExitStack() as sockets:
        return [
            sockets.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1]
            for _ in range(count)
        ]


def start_nodes(program: Path, directory: Path, stack: ExitStack) -> dict[str, int]:
    """Return the process ID of each node, by its URL."""
    (directory / "operator.token").write_text(OPERATOR)
    for group, file in (("cluster", "signing.pem"), ("audit", "audit.key")):
        subprocess.run([program, group, "keygen", file], cwd=directory, check=True, capture_output=True)
    ports = free_ports(6)
    initial = [f"{node}=127.0.0.1:{peer}" for node, peer in enumerate(ports[3:], 1)]
    nodes = {}
    for node, (api, peer) in enumerate(zip(ports[:3], ports[3:], strict=True), 1):
        (directory / f"{node}.toml").write_text(CONFIG.format(node=node, api=api, peer=peer, initial=initial))
        callgrind = [
            "valgrind",
            "-q",
            "--tool=callgrind",
            "--compress-strings=no",
            f"--callgrind-out-file={node}.out",
        ]
        command = [
            *callgrind,
            str(program),
            "serve",
            "--config",
            f"{node}.toml",
            *(["--bootstrap"] if node == 1 else []),
        ]
        process = stack.enter_context(
            subprocess.Popen(command, cwd=directory, env=os.environ | {"RINGFENCE_LOG": "error"})
        )
        stack.callback(process.kill)
        nodes[f"http://127.0.0.1:{api}"] = process.pid
    return nodes


def connect(url: str, token: str) -> httpx.Client:
    headers = {"Authorization": f"Bearer {token}"}
    return httpx.Client(base_url=url, headers=headers, timeout=TIMEOUT_S, verify=False, trust_env=False)


def create(client: httpx.Client, path: str, body: object) -> Any:
    return (
        client.post(path, json=body, headers={"Idempotency-Key": os.urandom(16).hex()})
        .raise_for_status()
        .json()
    )


def wait_until_ready(client: httpx.Client) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        with suppress(httpx.TransportError):
            if client.get("/readyz").is_success:
                return
        time.sleep(0.2)
    raise TimeoutError(f"{client.base_url} did not become ready")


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


def record(program: Path, directory: Path) -> None:
    with ExitStack() as stack:
        nodes = start_nodes(program, directory, stack)
        urls = list(nodes)
        for url in urls:
            wait_until_ready(connect(url, OPERATOR))
        token = {"name": "bench", "role": "orchestrator", "tenant": "default"}
        orchestrator = connect(urls[0], create(connect(urls[0], OPERATOR), "/v1/tokens", token)["secret"])
        runs = [create(orchestrator, "/v1/runs", {"name": "bench"}) for _ in range(CLIENTS)]
        clients = [connect(urls[number % len(urls)], run["token"]) for number, run in enumerate(runs)]

        for cycles, command in ((5, "--zero"), (CYCLES_PER_CLIENT, "--dump")):
            run_cycles(clients, cycles)
            subprocess.run(
                ["callgrind_control", command, *map(str, nodes.values())], check=True, capture_output=True
            )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path)
    parser.add_argument(
        "--keep", type=Path, help="an empty directory that gets the profiles, for callgrind_annotate"
    )
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary:
        directory = options.keep or Path(temporary)
        record(options.program.resolve(), directory)
        profiles = "".join((directory / f"{node}.out.1").read_text() for node in (1, 2, 3))

    for name, pattern in (("whole-cycle", INSTRUCTIONS), ("allocations", ALLOCATION)):
        count = sum(map(int, pattern.findall(profiles))) // (CLIENTS * CYCLES_PER_CLIENT)
        if not count:
            raise SystemExit(f"the profiles have no count for {name}; check that the program has its symbols")
        print(name, count)


if __name__ == "__main__":
    main()
