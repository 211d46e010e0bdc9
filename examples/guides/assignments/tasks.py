"""A Celery task that takes its assignment. Start Redis, and then `celery -A tasks worker`."""

import httpx
import ringfence
from celery import Celery
from ringfence.celery import assigned_task

import jobs

app = Celery(broker="redis://127.0.0.1:6379", backend="redis://127.0.0.1:6379")
app.conf.broker_transport_options = {"visibility_timeout": 60}
client = ringfence.Client()


@assigned_task(app, client, autoretry_for=[httpx.HTTPError], retry_backoff=True)
def create_group(lease: ringfence.TakenLease, group: str, owner: str) -> str:
    return jobs.create_group(lease, group, owner)
