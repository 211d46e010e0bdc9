"""One client of bench/sdk_peers.py. Its arguments are the kind of work and the server's address.

Each line of input is a round, `[tasks, seconds]`, and is answered with `[count, seconds, CPU seconds]`.
"""

import asyncio
import functools
import importlib
import json
import sys
import threading
import time
import uuid
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import ringfence

STEPS = ("reserve", "charge", "pack", "ship", "notify")
TTL_S = 10
CONTENDED = "bench/contended"
HANDOFF_TTL_S = 60
WAIT_S = 120
Work = Callable[[int, int], Awaitable[object]]
"""Takes the number of its task and the number of all tasks."""
Result = tuple[int, float, float]


async def cycles(url: str) -> Work:
    run = await ringfence.AsyncClient(url).run().start()

    async def cycle(task: int, _: int) -> None:
        async with run.lease(f"bench/{task}", ttl=TTL_S) as lease:
            lease.headers()

    return cycle


async def aetcd(url: str) -> Work:
    host, port = url.removeprefix("http://").split(":")
    client = importlib.import_module("aetcd").Client(host, int(port))
    await client.connect()

    async def cycle(task: int, _: int) -> None:
        lock = client.lock(f"bench/{task}".encode(), ttl=TTL_S)
        if not (await lock.acquire() and await lock.release()):
            raise SystemExit("benchmark failed: aetcd has not acquired and released its lock")

    return cycle


async def handoffs(url: str) -> Work:
    client = ringfence.AsyncClient(url)
    # A run cannot wait for itself.
    runs: dict[int, ringfence.AsyncRun] = {}

    async def hand_off(task: int, _: int) -> None:
        if task not in runs:
            runs[task] = await client.run().start()
        async with runs[task].lease(CONTENDED, ttl=HANDOFF_TTL_S, wait=WAIT_S) as lease:
            lease.headers()

    return hand_off


async def aetcd_handoffs(url: str) -> Work:
    host, port = url.removeprefix("http://").split(":")
    client = importlib.import_module("aetcd").Client(host, int(port))
    await client.connect()

    async def hand_off(*_: int) -> None:
        lock = client.lock(CONTENDED.encode(), ttl=HANDOFF_TTL_S)
        if not (await lock.acquire(timeout=WAIT_S) and await lock.release()):
            raise SystemExit("benchmark failed: aetcd has not acquired and released its lock")

    return hand_off


async def steps(url: str) -> Work:
    client = ringfence.AsyncClient(url)

    async def echo(order: str) -> str:
        return order

    async def work(*_: int) -> None:
        order = str(uuid.uuid4())
        async with client.take(order, f"order/{order}") as job:
            for step in STEPS:
                await job.step(step, echo, order, rerunnable=True)

    return work


async def once(url: str) -> Work:
    @ringfence.AsyncClient(url).once("invoice/{invoice}", "pay", slot="{invoice}")
    async def pay(invoice: str, cents: int) -> int:
        return cents

    return lambda *_: pay(str(uuid.uuid4()), 500)


def holding(run_of_task: Callable[[], Awaitable[ringfence.AsyncRun]]) -> Work:
    """Acquire each lease at another time within the interval of renewals, and then wait for one renewal."""
    leases: dict[int, ringfence.AsyncLease] = {}

    async def hold(task: int, tasks: int) -> None:
        if task in leases:
            await asyncio.sleep(TTL_S / 3)
            leases[task].headers()
        else:
            await asyncio.sleep(task / tasks * TTL_S / 3)
            leases[task] = await (await run_of_task()).lease(f"bench/{uuid.uuid4()}", ttl=TTL_S).acquire()

    return hold


async def renewals(url: str) -> Work:
    client = ringfence.AsyncClient(url)
    return holding(lambda: client.run().start())


async def batch(url: str) -> Work:
    run = asyncio.create_task(ringfence.AsyncClient(url).run().start())
    return holding(lambda: run)


def threads(url: str) -> Callable[[int], None]:
    run = ringfence.Client(url).run().start()

    def cycle(task: int) -> None:
        with run.lease(f"bench/{task}", ttl=TTL_S) as lease:
            lease.headers()

    return cycle


def thread_handoffs(url: str) -> Callable[[int], None]:
    client = ringfence.Client(url)
    run_of = functools.cache(lambda _: client.run().start())

    def hand_off(task: int) -> None:
        with run_of(task).lease(CONTENDED, ttl=HANDOFF_TTL_S, wait=WAIT_S) as lease:
            lease.headers()

    return hand_off


def kazoo_handoffs(address: str) -> Callable[[int], None]:
    return kazoo(address, f"/{CONTENDED}")


def kazoo(address: str, shared_path: str | None = None) -> Callable[[int], None]:
    client = importlib.import_module("kazoo.client").KazooClient(address, timeout=TTL_S)
    client.start()

    # A new lock would first check that its path exists.
    @functools.cache
    def lock_of(task: int) -> Any:
        return client.Lock(shared_path or f"/bench/{task}")

    def cycle(task: int) -> None:
        with lock_of(task):
            pass

    return cycle


async def run_tasks(work: Work, tasks: int, seconds: float) -> Result:
    async def loop(task: int) -> int:
        count = 0
        while not count or time.monotonic() < started + seconds:
            await work(task, tasks)
            count += 1
        return count

    started, cpu_s = time.monotonic(), time.process_time()
    counts = await asyncio.gather(*map(loop, range(tasks)))
    return sum(counts), time.monotonic() - started, time.process_time() - cpu_s


def run_threads(work: Callable[[int], None], tasks: int, seconds: float) -> Result:
    # The time begins once all threads have started.
    start: list[float] = []
    barrier = threading.Barrier(tasks, lambda: start.extend((time.monotonic(), time.process_time())))

    def loop(task: int) -> int:
        barrier.wait()
        count = 0
        while not count or time.monotonic() < start[0] + seconds:
            work(task)
            count += 1
        return count

    with ThreadPoolExecutor(tasks) as executor:
        count = sum(executor.map(loop, range(tasks)))
        return count, time.monotonic() - start[0], time.process_time() - start[1]


async def serve(create: Callable[[str], Awaitable[Work]], url: str) -> None:
    work = await create(url)
    while line := await asyncio.to_thread(sys.stdin.readline):
        print(json.dumps(await run_tasks(work, *json.loads(line))), flush=True)


def main(kind: str, url: str) -> None:
    blocking = {each.__name__: each for each in (threads, kazoo, thread_handoffs, kazoo_handoffs)}
    if create := blocking.get(kind):
        work = create(url)
        for line in sys.stdin:
            print(json.dumps(run_threads(work, *json.loads(line))), flush=True)
    else:
        kinds = {
            each.__name__: each
            for each in (cycles, aetcd, handoffs, aetcd_handoffs, steps, once, renewals, batch)
        }
        asyncio.run(serve(kinds[kind], url))


if __name__ == "__main__":
    main(*sys.argv[1:])
