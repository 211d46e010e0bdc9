"""Connects to Celery, and records which messages are published, delivered and handled to their end."""

import uuid
from typing import Any

from celery import Celery, signals

from .journal import Journal
from .settings import Settings


def connect(settings: Settings) -> Celery:
    journal = Journal(settings.directory)

    @signals.before_task_publish.connect(weak=False)
    def note_message(body: Any, headers: dict[str, Any], **_: Any) -> None:
        number = body[0][1]
        headers["soak_message"] = uuid.uuid4().hex
        journal.add("published", number=number, message=headers["soak_message"])

    @signals.task_prerun.connect(weak=False)
    def note_delivery(task: Any, **_: Any) -> None:
        journal.add("delivered", number=task.request.args[1])

    @signals.task_postrun.connect(weak=False)
    def note_end(task: Any, **_: Any) -> None:
        journal.add("handled", number=task.request.args[1], message=task.request.soak_message)

    app = Celery(broker=f"redis://{settings.redis}")
    app.conf.worker_prefetch_multiplier = 1
    app.conf.broker_transport_options = {
        "visibility_timeout": 12,
        "unacked_restore_interval": 1,
        "unacked_restore_throttle": 1,
        "unacked_mutex_expire": 3,
    }
    return app
