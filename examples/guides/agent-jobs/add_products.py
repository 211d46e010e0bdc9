"""A tool makes two writes, each in a step of its own.

Copy it next to `tools.py` of the guide and `scripted.py`, and pass the ID of a job.
"""

import sys

import ringfence
from pydantic_ai import Agent
from ringfence.agents.pydantic_ai import AgentJob
from tools import URL, report, shop

from scripted import pydantic_model


def create(cents: int) -> str:
    return shop.post(URL, json={"cents": cents}).text


with ringfence.Client(role="worker").take(sys.argv[1]) as lease:

    def add_sizes() -> list[str]:
        """Add a small and a large product."""
        return [lease.step("small", create, 300), lease.step("large", create, 500)]

    job = AgentJob(lease, guarded=True)
    agent = Agent(pydantic_model("add_sizes"), tools=[add_sizes], capabilities=[job.capability])
    report(job.finish(agent.run_sync("Add both sizes.")))
