"""The Python client of bench/sdk_writes.py. Its arguments are the URLs of the cluster and of the service.

Each line of input is a round, `[mode, the row of each task, seconds]`. The response is
`[outcomes, seconds, CPU seconds]`.
"""

import asyncio
import functools
import json
import sys
import uuid
from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass

import httpx
import ringfence

from .sdk_worker import STEPS, run_tasks

HEADERS = {"Authorization": "Bearer bot"}
SHOP = ringfence.Scope("shop/**", "optimistic")
Outcome = tuple[int, bool]
"""The number of calls, and whether the last has passed."""


def has_passed(write: httpx.Response) -> bool:
    assert write.status_code in (200, 412, 503), write.text
    return write.is_success


@dataclass
class Task:
    client: ringfence.AsyncClient
    http: httpx.AsyncClient
    row: int

    async def increment(
        self,
        auth: ringfence.GuardAuth | None,
        headers_of: Callable[[httpx.Response], dict[str, str]] = lambda _: {},
    ) -> bool:
        path, chosen = f"/products/{self.row}", auth or httpx.USE_CLIENT_DEFAULT
        read = await self.http.get(path, auth=chosen)
        price = {"cents": read.json()["cents"] + 1}
        return has_passed(await self.http.put(path, json=price, headers=headers_of(read), auth=chosen))

    async def plain(self, lease: ringfence.AsyncLease) -> Outcome:
        return 1, await self.increment(ringfence.GuardAuth(lease))

    async def retry(self, lease: ringfence.AsyncLease) -> Outcome:
        calls = 0

        async def function() -> None:
            nonlocal calls
            calls += 1
            await self.increment(ringfence.GuardAuth(lease))

        try:
            await lease.retry_on_conflict(function)
        except ringfence.WriteRejected:
            return calls, False
        return calls, True

    async def if_match(self, lease: ringfence.AsyncLease) -> Outcome:
        def headers_of(read: httpx.Response) -> dict[str, str]:
            return lease.headers(uuid.uuid4().hex) | {"If-Match": read.headers["ETag"]}

        calls = 1
        while not await self.increment(None, headers_of):
            calls += 1
        return calls, True

    async def lease(self) -> Outcome:
        async with self.client.run() as run, run.lease(f"shop/products/{self.row}") as lease:
            auth = ringfence.GuardAuth(lease)
            return 1, all([await self.increment(auth) for _ in STEPS])

    async def job(self) -> Outcome:
        async with self.client.take(uuid.uuid4().hex, f"shop/products/{self.row}") as job:
            increment = functools.partial(self.increment, ringfence.GuardAuth(job))
            return 1, all([await job.step(step, increment) for step in STEPS])


async def measure(mode: str, tasks: list[Task], seconds: float) -> tuple[list[Outcome], float, float]:
    outcomes: list[Outcome] = []
    arguments: list[ringfence.AsyncLease] = []

    async def work(task: int, _: int) -> None:
        outcomes.append(await getattr(tasks[task], mode)(*arguments))

    async with AsyncExitStack() as stack:
        if mode not in ("lease", "job"):
            run = await stack.enter_async_context(tasks[0].client.run())
            arguments.append(await stack.enter_async_context(run.lease([SHOP])))
        _, elapsed_s, cpu_s = await run_tasks(work, len(tasks), seconds)
    return outcomes, elapsed_s, cpu_s


async def main(url: str, service: str) -> None:
    # In a pool that all tasks share, httpx would spend most of the CPU time on finding a connection.
    @functools.cache
    def http_of(_: int) -> httpx.AsyncClient:
        return httpx.AsyncClient(base_url=service, headers=HEADERS, timeout=60, verify=False)

    client = ringfence.AsyncClient(url)
    while line := await asyncio.to_thread(sys.stdin.readline):
        mode, rows, seconds = json.loads(line)
        tasks = [Task(client, http_of(task), row) for task, row in enumerate(rows)]
        print(json.dumps(await measure(mode, tasks, seconds)), flush=True)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
