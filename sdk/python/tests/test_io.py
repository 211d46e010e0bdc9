"""The result of a user's `async` function counts with either client."""

import asyncio
import ssl

import pytest

from ringfence import InvalidRequest
from ringfence._common.dual import block
from ringfence._common.io import AsyncIo, BlockingIo

TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)


async def negate(value):
    return not value


async def negate_later(value):
    await asyncio.sleep(0)
    return not value


@pytest.mark.parametrize("function", [negate, negate_later, lambda value: not value])
def test_a_result_is_awaited(function):
    assert block(BlockingIo(TLS).ask(function, True)) is False
    assert asyncio.run(AsyncIo(TLS).ask(function, True)) is False


def test_a_blocking_call_in_an_event_loop_rejects_only_a_function_that_waits():
    async def ask(function):
        return block(BlockingIo(TLS).ask(function, True))

    assert asyncio.run(ask(negate)) is False
    with pytest.raises(InvalidRequest, match="use AsyncClient"):
        asyncio.run(ask(negate_later))
