"""Acquires a lease with the asyncio client."""

import asyncio

import ringfence


async def main() -> None:
    async with ringfence.AsyncClient() as client, client.run("roll-out") as run:
        async with run.lease("release/prod-eu", wait=60) as lease:
            print("fence", lease.fence)


asyncio.run(main())

# Output:
# fence …
