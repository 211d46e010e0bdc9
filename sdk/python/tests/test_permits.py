"""Permits go to callers in order, and no way of leaving the queue loses one."""

import asyncio
import math
import time

import pytest

from ringfence._common.dual import block
from ringfence._common.time import now
from ringfence._transport.permits import AsyncPermits, BlockingPermits


async def queue(*deadlines: float) -> tuple[AsyncPermits, list["asyncio.Task[float]"]]:
    permits = AsyncPermits(1)
    assert permits.try_acquire()
    tasks = [asyncio.create_task(permits.acquire(deadline)) for deadline in deadlines]
    await asyncio.sleep(0)
    return permits, tasks


def test_cancelled_caller_passes_its_permit_on():
    async def main() -> None:
        permits, (served, waiting, next_in_line, last) = await queue(*[math.inf] * 4)
        permits.release()
        assert not permits.try_acquire()
        served.cancel()
        waiting.cancel()
        await asyncio.wait_for(next_in_line, 30)
        assert not last.done()

    asyncio.run(main())


def test_caller_leaves_at_its_deadline():
    async def main() -> None:
        permits, (patient, hurried) = await queue(math.inf, now())
        with pytest.raises(TimeoutError):
            await hurried
        permits.release()
        await patient
        permits.release()
        assert permits.try_acquire() and not permits.try_acquire()

    asyncio.run(main())


def test_blocked_loop_postpones_the_deadline():
    async def main() -> None:
        permits, [task] = await queue(now() + 0.4)
        time.sleep(0.5)
        await asyncio.sleep(0.01)
        permits.release()
        assert await task > now()

    asyncio.run(main())


def test_thread_leaves_at_its_deadline():
    permits = BlockingPermits(1)
    assert block(permits.acquire(math.inf)) == math.inf
    with pytest.raises(TimeoutError):
        block(permits.acquire(now() + 0.01))
    permits.release()
    assert permits.try_acquire() and not permits.try_acquire()
