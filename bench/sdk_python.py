"""Compare the Python SDK's lease cycle with bare httpx, and keep many leases alive from one process."""

import argparse
import asyncio
import base64
import json
import statistics
import tempfile
import time
import uuid
from collections.abc import Awaitable, Callable
from contextlib import closing
from pathlib import Path

import httpx
import ringfence

from harness import Binaries, Cluster

CYCLES_PER_ROUND = 20
SCOPE = "bench/cycle"
BODY = {"write_set": [{"scope": SCOPE, "mode": "exclusive"}], "ttl_ms": 10_000}
Cycle = Callable[[], Awaitable[None]]


async def compare(name: str, bare: Cycle, sdk: Cycle, rounds: int) -> None:
    """Alternate between the two, so that both see the same machine load."""
    times_ms: dict[Cycle, list[float]] = {bare: [], sdk: []}
    for number in range(rounds + 1):
        for cycle in (bare, sdk) if number % 2 else (sdk, bare):
            started = time.perf_counter()
            for _ in range(CYCLES_PER_ROUND):
                await cycle()
            if number:  # The first round is a warm-up.
                times_ms[cycle].append((time.perf_counter() - started) * 1000 / CYCLES_PER_ROUND)
    ratio = statistics.median(a / b for a, b in zip(times_ms[sdk], times_ms[bare], strict=True))
    bare_ms, sdk_ms = map(statistics.median, times_ms.values())
    print(f"{name} cycle: httpx {bare_ms:.2f} ms, SDK {sdk_ms:.2f} ms, ratio {ratio:.2f}")


async def blocking_cycles(url: str, token: str, rounds: int) -> None:
    http = httpx.Client(headers={"Authorization": f"Bearer {token}"}, trust_env=False, timeout=30)

    async def bare() -> None:
        response = http.post(f"{url}/v1/leases", json=BODY, headers={"Idempotency-Key": str(uuid.uuid4())})
        http.delete(f"{url}/v1/leases/{response.json()['id']}").raise_for_status()

    async def sdk() -> None:
        with run.lease(SCOPE) as lease:
            lease.headers()

    with http, ringfence.Client(url, token) as client, client.run() as run:
        await compare("sync", bare, sdk, rounds)


async def async_cycles(url: str, token: str, rounds: int) -> None:
    http = httpx.AsyncClient(headers={"Authorization": f"Bearer {token}"}, trust_env=False, timeout=30)

    async def bare() -> None:
        response = await http.post(
            f"{url}/v1/leases", json=BODY, headers={"Idempotency-Key": str(uuid.uuid4())}
        )
        (await http.delete(f"{url}/v1/leases/{response.json()['id']}")).raise_for_status()

    async def sdk() -> None:
        async with run.lease(SCOPE) as lease:
            lease.headers()

    async with http, ringfence.AsyncClient(url, token) as client, client.run() as run:
        await compare("asyncio", bare, sdk, rounds)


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
    parser.add_argument("--rounds", type=int, default=30, help="Rounds per comparison. Default: 30.")
    parser.add_argument("--leases", type=int, default=10_000, help="Leases to hold. Default: 10,000.")
    parser.add_argument("--ttl", type=float, default=10, help="Their TTL, in seconds. Default: 10.")
    args = parser.parse_args()
    with (
        tempfile.TemporaryDirectory() as directory,
        closing(Cluster(Path(directory), Binaries.from_environment())) as cluster,
    ):
        url, token = cluster.start().leader().url, cluster.run().token
        for cycles in (blocking_cycles, async_cycles):
            asyncio.run(cycles(url, token, args.rounds))
        many_leases(cluster, args.leases, args.ttl)


if __name__ == "__main__":
    main()
