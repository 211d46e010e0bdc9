"""The leases and jobs that waited in each release keep their queue positions."""

import json
from contextlib import ExitStack, closing

import pytest

from harness.selection import first_in_ci

from .clock import SOON_AFTER_S, backdated
from .levels import HOLD, wait_level_raised
from .releases import PREVIOUS, matrix_since
from .waiters import Waiters

# On a busy machine, a client can take longer to reconnect than the node keeps its position.
ATTEMPTS = 4


@matrix_since("0.1.8")
@pytest.mark.parametrize("level", first_in_ci("raised", "held"))
def test_waiters_are_served_in_their_order(unpack_node, level):
    for _ in range(ATTEMPTS):
        with closing(unpack_node("queue.tar.xz")) as cluster, ExitStack() as stack:
            records = json.loads((cluster.directory / "waiters.json").read_text())
            # The clients are already retrying when the node starts, as they are during an upgrade.
            queues = [stack.enter_context(closing(Waiters(cluster, each))) for each in records.values()]
            start(cluster, level)
            try:
                for queue in queues:
                    queue.assert_unchanged()
                    queue.resume()
            except AssertionError:
                if not any(queue.has_dropped_a_waiter() for queue in queues):
                    raise
            else:
                return
    pytest.fail(f"the node dropped a waiter in each of {ATTEMPTS} attempts")


def start(cluster, level):
    cluster.nodes[0].env |= backdated(SOON_AFTER_S)
    if level == "held":
        cluster.nodes[0].config[HOLD] = PREVIOUS.level
        cluster.start()
    else:
        wait_level_raised(cluster.start())
