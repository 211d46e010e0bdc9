"""Sending a request that may wait in the queue, to a cluster of any release."""

from collections.abc import Awaitable, Callable

from .._common.time import MAX_WAIT_S
from .._transport.session import Reply
from ..errors import Conflict, Error

# The longest wait below feature level 16.
MAX_OLD_WAIT_S = 300
# The time after a deadline in which the cluster normally reports that the wait has ended.
LATE_S = 2
# The length of a single request's poll. Short polls detect a hung node, which closes no connection.
POLL_S = 2


async def ask(send: Callable[[float], Awaitable[Reply]], wait_s: float) -> Reply:
    """Call `send` with as much of `wait_s` as the cluster accepts. The caller asks again for the rest."""
    try:
        try:
            return await send(min(wait_s, MAX_WAIT_S))
        except Error as error:
            if wait_s <= MAX_OLD_WAIT_S or not _rejects(error, "invalid_field", "wait_ms"):
                raise
        return await send(MAX_OLD_WAIT_S)
    except Error as error:
        if not _rejects(error, "unknown_field", "pool"):
            raise
        message = "a pool needs a cluster at feature level 16; upgrade all of its nodes"
        raise Conflict(message, code="invalid_transition") from error


def _rejects(error: Error, code: str, field: str) -> bool:
    return error.code == code and error.problem.get("field") == field
