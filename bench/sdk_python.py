"""Keep many leases alive from one Python process."""

import argparse
import base64
import json
import tempfile
import time
from contextlib import closing
from pathlib import Path

import ringfence

from harness import Binaries, Cluster


def renewal_requests(cluster: Cluster) -> int:
    samples = (sample for node in cluster.nodes for sample in node.metrics().items())
    return int(sum(n for name, n in samples if "http_requests_total" in name and "/renew" in name))


def has_current_grant(lease: ringfence.Lease) -> bool:
    payload = lease.headers()["Ringfence-Grant"].split(".")[1]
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


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--leases", type=int, default=10_000, help="Leases to hold. Default: 10,000.")
    parser.add_argument("--ttl", type=float, default=10, help="Their TTL, in seconds. Default: 10.")
    args = parser.parse_args()
    with (
        tempfile.TemporaryDirectory() as directory,
        closing(Cluster(Path(directory), Binaries.from_environment())) as cluster,
    ):
        many_leases(cluster.start(), args.leases, args.ttl)


if __name__ == "__main__":
    main()
