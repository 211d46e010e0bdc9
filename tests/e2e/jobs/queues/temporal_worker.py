"""A Temporal worker for the fault tests."""

import asyncio
import os
from concurrent.futures import ThreadPoolExecutor

import ringfence
from ringfence.temporal import assigned
from temporalio import activity
from temporalio.client import Client
from temporalio.worker import Worker

from . import varying_job
from .job import TTL_S, Job, work


# Temporal would otherwise interrupt a resumed worker's thread before it sends its stale write.
@activity.defn(name="work", no_thread_cancel_exception=True)
@assigned(ringfence.Client(), ttl=TTL_S)
def run_job(lease: ringfence.TakenLease, job: Job) -> None:
    (varying_job.work if job.varies else work)(lease, job)


async def main() -> None:
    await Worker(
        await Client.connect(os.environ["QUEUE_ADDRESS"]),
        task_queue=os.environ["QUEUE"],
        activities=[run_job],
        activity_executor=ThreadPoolExecutor(2),
        max_concurrent_activities=2,
    ).run()


asyncio.run(main())
