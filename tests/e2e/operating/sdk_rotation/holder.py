"""Holds a lease and follows a stream. Executes each line of its input, and prints `ok` or the error."""

import asyncio
import logging
import os
import sys
import time

import ringfence

SCOPE = f"holders/{os.getpid()}"
client, async_client = ringfence.Client(timeout=60), ringfence.AsyncClient(timeout=60)
impatient = ringfence.Client(timeout=2)


async def work_async() -> None:
    async with async_client.run():
        pass


def work() -> None:
    """Each stream and each event loop needs a new connection."""
    with client.watch(SCOPE), client.run() as other, other.lease(f"{SCOPE}/step") as step:
        next(event for event in events if step.id in str(event))
    asyncio.run(work_async())
    lease.check()


def renew() -> None:
    grant = lease.grant
    while lease.grant == grant:
        lease.check()
        time.sleep(0.05)


def close_stderr() -> None:
    logging.basicConfig()
    sys.stderr.close()


def probe() -> None:
    impatient.run().start()


COMMANDS = {command.__name__: command for command in (work, renew, close_stderr, probe)}
with client.run() as run, run.lease(f"{SCOPE}/held", ttl=15) as lease, client.watch() as events:
    for line in sys.stdin:
        try:
            COMMANDS[line.strip()]()
            print("ok", flush=True)
        except ringfence.Error as error:
            print(type(error).__name__, error, flush=True)
