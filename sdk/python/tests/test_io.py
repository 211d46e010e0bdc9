"""The result of a user's `async` function counts with either client, and a cancellation can be held back."""

import asyncio
from types import SimpleNamespace
from typing import cast

import pytest

from ringfence import InvalidRequest
from ringfence._common.dual import block
from ringfence._common.io import AsyncIo, BlockingIo
from ringfence._transport.session import Session
from ringfence._transport.uninterrupted import uninterrupted


async def negate(value):
    return not value


async def negate_later(value):
    await asyncio.sleep(0)
    return not value


@pytest.mark.parametrize("function", [negate, negate_later, lambda value: not value])
def test_a_result_is_awaited(function):
    assert block(BlockingIo().ask(function, True)) is False
    assert asyncio.run(AsyncIo().ask(function, True)) is False


def test_a_blocking_call_in_an_event_loop_rejects_only_a_function_that_waits():
    async def ask(function):
        return block(BlockingIo().ask(function, True))

    assert asyncio.run(ask(negate)) is False
    with pytest.raises(InvalidRequest, match="use AsyncClient"):
        asyncio.run(ask(negate_later))


def test_uninterrupted_work_outlasts_any_cancellation():
    events = []

    async def work(session):
        events.append("started")
        await asyncio.sleep(0.01)
        events.append("finished")

    async def caller():
        try:
            await uninterrupted(cast(Session, SimpleNamespace(blocking=False)), work)
        except asyncio.CancelledError:
            events.append("cancelled")

    async def main():
        task = asyncio.create_task(caller())
        await asyncio.sleep(0)
        task.cancel()

    # This cancels all remaining tasks once more.
    asyncio.run(main())
    assert events == ["started", "finished", "cancelled"]
