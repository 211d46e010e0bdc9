"""Keep many leases alive from one Python process: those of one run, and those of a run or a job each."""

import argparse
import asyncio
import base64
import json
import os
import tempfile
import threading
import time
from contextlib import closing
from pathlib import Path

import ringfence

from harness import Binaries, Cluster


def renewal_requests(cluster: Cluster) -> int:
    samples = (sample for node in cluster.nodes for sample in node.metrics().items())
    return int(sum(n for name, n in samples if "http_requests_total" in name and "/renew" in name))


def has_current_grant(lease: ringfence.Lease | ringfence.AsyncLease) -> bool:
    payload = lease.grant.split(".")[1]
    claims = json.loads(base64.urlsafe_b64decode(payload + "=="))
    return bool(claims["lease"] == lease.id and claims["exp"] > time.time())


def await_renewal(lease: ringfence.Lease) -> None:
    grant = lease.grant
    while lease.grant == grant:
        time.sleep(0.02)


def many_leases(cluster: Cluster, count: int, ttl_s: float) -> None:
    """Hold the leases for longer than their TTL. The nodes count the requests."""
    ticks, target = 4, cluster.role("target")
    with ringfence.Client(cluster.leader().url, cluster.run().token) as client, client.run() as run:
        leases = [run.lease(f"bench/{n}", ttl=ttl_s).acquire() for n in range(count)]
        await_renewal(leases[-1])
        before, started, cpu_s = renewal_requests(cluster), time.monotonic(), time.process_time()
        for _ in range(ticks):
            await_renewal(leases[-1])
        elapsed_s, cpu_s = time.monotonic() - started, time.process_time() - cpu_s
        requests, current = renewal_requests(cluster) - before, sum(map(has_current_grant, leases))
        for n in range(0, count, 100):
            target.call(
                "POST", "/v1/verify", {"grant": leases[n].grant, "resource": f"bench/{n}", "action": "a"}
            )
        held = sum(1 for _ in run.leases(run=run.id, state="held", limit=1000))
    print(
        f"{count} leases, TTL {ttl_s:g} s: {held} held and {current} current grants after {elapsed_s:.1f} s"
    )
    print(f"{requests} renewal requests in {ticks} ticks, client CPU {cpu_s / elapsed_s:.1%}")
    if not held == current == count:
        raise SystemExit("benchmark failed: a lease or its grant expired")
    if requests != ticks or elapsed_s <= ttl_s:
        raise SystemExit("benchmark failed: expected one renewal request per tick, for longer than the TTL")


async def lease_of_run(client: ringfence.AsyncClient, name: str, ttl_s: float) -> ringfence.AsyncLease:
    return await (await client.run().start()).lease(name, ttl=ttl_s).acquire()


async def lease_of_job(client: ringfence.AsyncClient, name: str, ttl_s: float) -> ringfence.AsyncLease:
    return await client.take(await client.assign_job(name, name), ttl=ttl_s).acquire()


async def many_runs(cluster: Cluster, kind: str, count: int, ttl_s: float) -> None:
    """Start all runs at once from one client, and hold a lease in each for twice its TTL."""
    acquire = {"runs": lease_of_run, "jobs": lease_of_job}[kind]
    token, threads, files = cluster.role("orchestrator").token, 0, 0
    async with ringfence.AsyncClient(cluster.leader().url, token, timeout=120) as client:
        started = time.monotonic()
        leases = await asyncio.gather(*(acquire(client, f"{kind}/{n}", ttl_s) for n in range(count)))
        print(f"{count} {kind} with a lease each, started in {time.monotonic() - started:.1f} s")

        before, started, cpu_s = renewal_requests(cluster), time.monotonic(), time.process_time()
        while (elapsed_s := time.monotonic() - started) < 2 * ttl_s:
            threads = max(threads, sum(each.name.startswith("ringfence-") for each in threading.enumerate()))
            files = max(files, len(os.listdir("/dev/fd")))
            await asyncio.sleep(0.05)
        cpu_s, requests = time.process_time() - cpu_s, renewal_requests(cluster) - before
        current = sum(not lease.lost.is_set() and has_current_grant(lease) for lease in leases)
    print(
        f"{current} current grants after {elapsed_s:.1f} s, at most {threads} threads and {files} open files"
    )
    print(f"{requests} renewal requests, client CPU {cpu_s / elapsed_s:.1%}")
    if current != count:
        raise SystemExit("benchmark failed: a lease or its grant expired")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--leases", type=int, default=10_000, help="Leases to hold. Default: 10,000.")
    parser.add_argument("--runs", type=int, default=10_000, help="Runs to hold. Default: 10,000.")
    parser.add_argument("--jobs", type=int, default=1000, help="Jobs to hold. Default: 1,000.")
    parser.add_argument("--ttl", type=float, default=10, help="The leases' TTL, in seconds. Default: 10.")
    args = parser.parse_args()
    with (
        tempfile.TemporaryDirectory() as directory,
        closing(Cluster(Path(directory), Binaries.from_environment())) as cluster,
    ):
        many_leases(cluster.start(), args.leases, args.ttl)
        asyncio.run(many_runs(cluster, "runs", args.runs, args.ttl))
        asyncio.run(many_runs(cluster, "jobs", args.jobs, args.ttl))


if __name__ == "__main__":
    main()
