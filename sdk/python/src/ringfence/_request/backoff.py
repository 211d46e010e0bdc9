"""The pauses before another try of a write."""

import random

from .._common.io import AsyncIo, BlockingIo
from .._common.time import now
from .._lease.lease import LeaseState

_FIRST_S = 0.01
# Shorter pauses let writes starve if dozens of tasks keep writing one row.
_MAX_S = 5.0
_CHECK_S = 0.05


def backoff_s(tries: int) -> float:
    """Return a delay with full jitter, so that writers which have collided do not collide again."""
    return random.uniform(0, min(_MAX_S, _FIRST_S * 2**tries))


async def pause(lease: LeaseState, delay_s: float, blocking: bool) -> None:
    """Wait for that time, or until the lease is lost."""
    io, deadline = BlockingIo() if blocking else AsyncIo(), now() + delay_s
    while not lease.hold.reason and (left_s := deadline - now()) > 0:
        await io.sleep(min(left_s, _CHECK_S))
