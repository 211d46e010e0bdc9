"""Submits all jobs of a fault test at once, and fails unless each succeeds."""

import asyncio
import json
import os
import sys
from dataclasses import asdict
from pathlib import Path

import ringfence

from .job import TTL_S, Job, events

ADDRESS, QUEUE = os.environ["QUEUE_ADDRESS"], os.environ["QUEUE"]
RESEND_S = 60
client = ringfence.AsyncClient(timeout=60)


async def on_celery(jobs: list[Job]) -> None:
    from .celery_app import connect

    app = connect(ADDRESS, QUEUE)

    async def submit(job: Job) -> None:
        assignment = await client.assign_job(job.name, job.write_set, workers=["worker-*"], wait=900)
        while True:
            result = app.send_task("work", [assignment, asdict(job)])
            for _ in range(RESEND_S * 4):
                if result.ready():
                    result.get()
                    return
                await asyncio.sleep(0.25)
            # Celery loses a message if its worker dies between popping it and recording it in Redis.
            events.add("resent", job.name)

    await asyncio.gather(*map(submit, jobs))


async def on_temporal(jobs: list[Job]) -> None:
    from ringfence.temporal import assigner
    from temporalio.client import Client
    from temporalio.worker import Worker

    from .workflows import Request, RunJob

    temporal = await Client.connect(ADDRESS)

    async def submit(job: Job) -> None:
        request = Request(job.name, job.write_set, job, heartbeat_s=TTL_S)
        await temporal.execute_workflow(RunJob.run, request, id=f"{QUEUE}-{job.name}", task_queue=QUEUE)

    async with (
        assigner(temporal, client, task_queue=QUEUE, workers=["worker-*"]),
        Worker(temporal, task_queue=QUEUE, workflows=[RunJob]),
    ):
        await asyncio.gather(*map(submit, jobs))


if __name__ == "__main__":
    orchestrate = {"celery": on_celery, "temporal": on_temporal}[sys.argv[1]]
    asyncio.run(orchestrate([Job(**job) for job in json.loads(Path("jobs.json").read_text())]))
