"""Finds the settings of a delivery that Celery's request leaves out."""

import math
import re
from typing import Any

from celery import signals

# On quorum queues, Celery delays a message by prefixing its routing key with the delay's 28 bits.
_DELAY_PREFIX = re.compile(r"^([01]\.){28}")

_worker_time_limits: list[float | None] = [None, None]


@signals.worker_init.connect
def _note_time_limits(sender: Any, **_: Any) -> None:
    """The pool's processes inherit these. No other setting shows the options of the command line."""
    _worker_time_limits[:] = sender.time_limit, sender.soft_time_limit


def time_limit_of(task: Any) -> float:
    """Return the seconds after which the worker first interrupts the present call of a task."""
    of_message, of_task = task.request.timelimit or (None, None), (task.time_limit, task.soft_time_limit)
    hard_and_soft = zip(of_message, of_task, _worker_time_limits, strict=True)
    return float(min(next(filter(None, limits), math.inf) for limits in hard_and_soft))


def queue_of(task: Any) -> Any:
    """Return the worker's queue that has the message's exchange and routing key, or else `None`."""
    delivery = task.request.delivery_info or {}
    routing_key, was_delayed = _DELAY_PREFIX.subn("", delivery.get("routing_key") or "")

    for queue in task.app.amqp.queues.consume_from.values():
        # A delayed message arrives with one of Celery's own exchanges.
        has_exchange = queue.exchange and (was_delayed or queue.exchange.name == delivery.get("exchange"))
        if has_exchange and queue.routing_key == routing_key:
            return queue
    return None
