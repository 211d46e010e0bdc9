"""Runs an agent as a job, pauses the job while a call awaits approval, and otherwise tries again.

Copy it next to `tools.py` of the guide and `scripted.py`, and pass the ID of a job.
"""

import sys

import ringfence
from pydantic_ai import Agent
from ringfence.agents import UnappliedCall, Unfinished
from ringfence.agents.pydantic_ai import AgentJob
from tools import get_price, report, set_price

from scripted import pydantic_model

agent = Agent(pydantic_model(), tools=[get_price, set_price])
client, job_id = ringfence.Client(), sys.argv[1]


def attempt() -> list[UnappliedCall]:
    with client.take(job_id) as lease:
        job = AgentJob(lease, reads=["get_price"], guarded=True)
        result = agent.run_sync("Lower the price of product 1 by 10%.", capabilities=[job.capability])
        try:
            return job.finish(result)
        except Unfinished as error:
            if error.approvals:
                lease.pause(approvals=error.approvals)
            raise


for _ in range(10):
    try:
        report(attempt())
        break
    except Unfinished as error:
        if error.approvals:
            client.wait_until_ready(job_id)
        job_id = client.continue_job(job_id, wait=60)
else:
    sys.exit("The job has not finished.")
