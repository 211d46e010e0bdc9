"""The Celery settings that the tests and their workers share."""

from celery import Celery


def connect(address: str, queue: str) -> Celery:
    app = Celery(broker=f"redis://{address}", backend=f"redis://{address}", set_as_current=False)
    app.conf.task_default_queue = queue
    app.conf.broker_transport_options = {
        "visibility_timeout": 3,
        "unacked_restore_interval": 1,
        "unacked_restore_throttle": 1,
        "unacked_mutex_expire": 3,
    }
    return app
