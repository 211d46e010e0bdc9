"""The Python client of waiting.py. Its arguments are `leases` or `jobs`, their number and their scope."""

import asyncio
import math
import sys

import ringfence

# Waiters arrive at this interval, so that the benchmark does not measure a burst of connections.
ARRIVAL_S = 0.02


async def lease(client: ringfence.AsyncClient, name: str, scope: str) -> None:
    async with client.run(name) as run, run.lease(scope, wait=math.inf):
        pass


async def job(client: ringfence.AsyncClient, name: str, scope: str) -> None:
    async with client.take(await client.assign_job(name, scope, wait=math.inf)):
        pass


async def main(kind: str, count: str, scope: str) -> None:
    wait, tasks = lease if kind == "leases" else job, []
    async with ringfence.AsyncClient() as client:
        for number in range(int(count)):
            tasks.append(asyncio.create_task(wait(client, f"waiter-{number}", scope)))
            await asyncio.sleep(ARRIVAL_S)
        await asyncio.gather(*tasks)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
