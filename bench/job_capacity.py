"""Run many jobs through one node, and measure its rate, its memory and its lists after a restart."""

import argparse
import asyncio
import json
import os
import signal
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import httpx
from bench.capacity import PARTS, RESTART_TIMEOUT_S, disk_mib, node_rss_mib
from bench.gateway import BenchmarkError, heading, row

from harness import Api, Binaries, Cluster, Node

STEPS = 5
ARGUMENTS = f"sha256:{0:064}"
TAKE = '{"strict":true,"ttl_ms":600000}'


def job_request(number: int) -> dict[str, Any]:
    write_set = [{"scope": f"orders/{number}", "mode": "exclusive"}]
    return {"job": f"ship-{number}", "strict": True, "write_set": write_set}


def step_bodies(result_bytes: int) -> list[str]:
    """Return the requests with which an SDK records steps that return a value."""
    bodies = []
    for number in range(1, STEPS + 1):
        step, result = f"step-{number}", json.dumps(os.urandom(result_bytes // 2).hex())
        begin, end = {"step": step, "arguments": ARGUMENTS}, {"step": step, "result": result}
        bodies.append(json.dumps({"sequence": 2 * number, "begin": begin, "event": {"end": end}}))
    return bodies


class Connection(asyncio.Protocol):
    """A minimal HTTP client. A library would use more CPU time than the node."""

    transport: asyncio.Transport

    def __init__(self) -> None:
        self._received = b""
        self._response: asyncio.Future[bytes] = asyncio.Future()

    def post(self, token: str, path: str, body: str, key: str = "") -> asyncio.Future[bytes]:
        key = key and f"Idempotency-Key: {key}\r\n"
        self.transport.write(
            f"POST {path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n{key}"
            f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()
        )
        self._received, self._response = b"", asyncio.Future()
        return self._response

    def data_received(self, data: bytes) -> None:
        self._received += data
        head, _, body = self._received.partition(b"\r\n\r\n")
        if not body or len(body) < int(head.partition(b"content-length:")[2].partition(b"\r")[0]):
            return
        if head.startswith(b"HTTP/1.1 200"):
            self._response.set_result(body)
        else:
            self._response.set_exception(BenchmarkError(body.decode()))

    def connection_lost(self, error: Exception | None) -> None:
        if not self._response.done():
            self._response.set_exception(BenchmarkError(f"the node has closed a connection: {error}"))


async def work(assigner: Api, numbers: Iterator[int], steps: list[str]) -> None:
    url, token = httpx.URL(assigner.urls[0]), str(assigner.token)
    transport, http = await asyncio.get_running_loop().create_connection(Connection, url.host, url.port or 80)
    http.transport = transport

    for number in numbers:
        job = json.loads(await http.post(token, "/v1/assignments", json.dumps(job_request(number))))["id"]
        run = json.loads(await http.post(token, f"/v1/assignments/{job}/take", TAKE, job))
        for step in steps:
            await http.post(run["token"], f"/v1/assignments/{job}/history", step)

        if number % 10 == 9:
            await http.post(token, f"/v1/runs/{job}/end", '{"reason":"canceled"}', job)
        else:
            await http.post(run["token"], f"/v1/assignments/{job}/finish", "{}")
    transport.close()


def cpu_s(node: Node) -> float:
    fields = Path(f"/proc/{node.process.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


async def fill(cluster: Cluster, assigner: Api, args: argparse.Namespace) -> None:
    node, size, steps = cluster.nodes[0], args.jobs // PARTS, step_bodies(args.result_bytes)
    heading("Jobs", "Jobs/s", "Node CPU ms/job", "Peak MiB", "Disk MiB")
    for first in range(0, size * PARTS, size):
        numbers, started, used_s = iter(range(first, first + size)), time.monotonic(), cpu_s(node)
        # This resets the peak, so that the rows show whether it levels off.
        Path(f"/proc/{node.process.pid}/clear_refs").write_text("5")
        await asyncio.gather(*(work(assigner, numbers, steps) for _ in range(args.clients)))

        rate, cpu_ms = size / (time.monotonic() - started), (cpu_s(node) - used_s) * 1000 / size
        sizes = node_rss_mib(cluster), disk_mib(node.data_dir)
        row(f"{first + size:,}", f"{rate:,.0f}", f"{cpu_ms:.2f}", *(f"{each:,.0f}" for each in sizes))


def restart(cluster: Cluster, assigner: Api) -> None:
    node, started = cluster.nodes[0], time.monotonic()
    node.kill()
    node.start().wait_ready(RESTART_TIMEOUT_S)
    again = assigner.send("POST", "/v1/assignments", job_request(0))
    if again.json().get("error") != "assignment_finished":
        raise BenchmarkError(f"the first job is not known as finished: {again.text}")

    heading("After a restart", "Seconds")
    row("The first job is known again", f"{time.monotonic() - started:.2f}")
    for command in ("list", "list --state canceled", "show ship-0"):
        started = time.monotonic()
        if "ship-" not in cluster.cli("job", *command.split(), token=assigner.token).stdout:
            raise BenchmarkError(f"`job {command}` shows no job")
        row(f"`job {command}`", f"{time.monotonic() - started:.2f}")
    print(f"\nPeak memory since the restart: {node_rss_mib(cluster):,.0f} MiB")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, required=True)
    parser.add_argument("--result-bytes", type=int, default=0)
    parser.add_argument("--clients", type=int, default=64)
    args = parser.parse_args()

    # The node has its own process group, so only unwinding stops it.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    binaries = Binaries(Path(os.environ["RINGFENCE_BIN_DIR"]).resolve())
    with (
        tempfile.TemporaryDirectory() as directory,
        closing(Cluster(Path(directory), binaries, 1)) as cluster,
    ):
        assigner = cluster.start().role("orchestrator")
        asyncio.run(fill(cluster, assigner, args))
        restart(cluster, assigner)


if __name__ == "__main__":
    main()
