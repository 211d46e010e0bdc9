"""Runs the workflow with a worker and an assigner. Start `temporal server start-dev` first."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import ringfence
from ringfence.temporal import assigner
from temporalio.client import Client
from temporalio.worker import Worker

from activities import create_group
from workflows import Onboard


async def main() -> None:
    temporal = await Client.connect("127.0.0.1:7233")
    worker = Worker(
        temporal,
        task_queue="groups",
        workflows=[Onboard],
        activities=[create_group],
        activity_executor=ThreadPoolExecutor(100),
    )
    async with ringfence.AsyncClient() as client, assigner(temporal, client, task_queue="groups"), worker:
        print(await temporal.execute_workflow(Onboard.run, "billing", id="request-42", task_queue="groups"))


asyncio.run(main())

# Output:
# created
