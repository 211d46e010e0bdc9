"""Measure what the stale check adds to writes of a distant S3 store, on a three-node loopback cluster."""

import argparse
import hashlib
import itertools
import os
import signal
import ssl
import tempfile
from collections import Counter
from contextlib import ExitStack, closing
from email.utils import formatdate
from pathlib import Path

from gateway.presets.github_network import issue_certificate
from harness import Binaries
from harness.gateway import MockUpstream, Received, Reply

from .gateway import BenchmarkError, Client, Load, Step, heading, interleave, ratio_row, report_loads
from .gateway_site import ROUND_TRIP_MS, Site, start_relay

OBJECT_BYTES = 1024
UPSTREAM = """
[upstreams.files]
preset = "s3"
url = "{url}"
ca_file = "{ca_file}"
unseen_changes = "reject"

[upstreams.files.auth]
type = "aws_sigv4"
region = "us-east-1"
service = "s3"
access_key_id_file = "{key_id_file}"
secret_file = "secret"
"""


class Store:
    """Objects in memory, with ETags and `If-Match`. A real store's own latency would flatter the ratios."""

    def __init__(self) -> None:
        self.objects = {"/direct/edited": b"", "/fenced/edited": b""}

    def respond(self, request: Received) -> Reply:
        if request.method == "PUT":
            if "if-match" in request.headers and request.headers["if-match"] != self._etag(request.path):
                return Reply(412)
            self.objects[request.path] = request.body
            return Reply(200, headers={"ETag": self._etag(request.path)})
        if request.path not in self.objects:
            return Reply(404)
        headers = {"ETag": self._etag(request.path), "Date": formatdate(usegmt=True)}
        return Reply(200, self.objects[request.path], headers)

    def _etag(self, path: str) -> str:
        return f'"{hashlib.md5(self.objects[path]).hexdigest()}"'


async def put(client: Client, path: str) -> None:
    await client.request("PUT", path, 200, f'"{os.urandom(OBJECT_BYTES // 2 - 1).hex()}"', keyed=False)


def creator(bucket: str) -> Step:
    numbers = itertools.count()
    return lambda client: put(client, f"{bucket}/fresh/{next(numbers)}")


def editor(bucket: str) -> Step:
    async def edit(client: Client) -> None:
        await client.request("GET", f"{bucket}/edited", 200, keyed=False)
        await put(client, f"{bucket}/edited")

    return edit


WORKLOADS = {"Write of a fresh key": creator, "Read followed by its write": editor}


def verify_checks(requests: list[Received]) -> None:
    """Reject a run in which the gateway skipped the work that is being measured."""
    edits = [each for each in requests if each.path == "/fenced/edited"]
    methods = Counter(each.method for each in edits)
    pinned = sum("if-match" in each.headers for each in edits)
    if min(methods["HEAD"], pinned) < methods["PUT"]:
        raise BenchmarkError(f"of {methods['PUT']} edits, {methods['HEAD']} were checked and {pinned} pinned")


def benchmark(seconds: float, rounds: int) -> None:
    with ExitStack() as cleanup:
        directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="ringfence-bench-")))
        ca_file, server_tls = issue_certificate(directory, "store.test")
        upstream = cleanup.enter_context(closing(MockUpstream(server_tls)))
        upstream.default = Store().respond
        url, tls = start_relay(upstream.url, directory, cleanup), ssl.create_default_context(cafile=ca_file)
        (directory / "key-id").write_text("benchmark")
        config = UPSTREAM.format(url=url, ca_file=ca_file, key_id_file=directory / "key-id")
        site = Site.start(directory, Binaries.from_environment(), config, cleanup)
        pairs = {
            name: [
                Load(f"{name}, gateway", site.gateway.url, step("/files/fenced"), site.runs[:1], 1),
                Load(f"{name}, direct", url, step("/direct"), site.runs[:1], 1, tls),
            ]
            for name, step in WORKLOADS.items()
        }
        loads = [load for pair in pairs.values() for load in pair]
        interleave(loads, seconds, rounds)
        verify_checks(upstream.requests)
        if site.cluster.leader() is not site.leader:
            raise BenchmarkError("the leader changed during the run; retry on an idle machine")
    print(f"{len(os.sched_getaffinity(0))} cores, {seconds:g} s in {rounds} rounds")
    report_loads(loads)
    heading(f"p50 / direct, {ROUND_TRIP_MS} ms away", "Median (range of rounds)")
    for name, pair in pairs.items():
        ratio_row(name, lambda through, base: through.p50_s / base.p50_s, pair)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=40, help="Total time of all loads. Default: 40.")
    parser.add_argument("--rounds", type=int, default=5, help="Number of rounds. Default: 5.")
    args = parser.parse_args()
    if min(args.seconds, args.rounds) <= 0:
        parser.error("--seconds and --rounds must be positive")
    # The servers have their own process groups, so only unwinding stops them.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        benchmark(args.seconds, args.rounds)
    except BenchmarkError as error:
        raise SystemExit(f"benchmark failed: {error}") from None


if __name__ == "__main__":
    main()
