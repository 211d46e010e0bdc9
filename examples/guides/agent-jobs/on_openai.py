"""Runs the guide's agent as a job on the OpenAI Agents SDK.

Copy it next to `tools.py` of the guide and `scripted.py`, and pass the ID of a job.
"""

import sys

import ringfence
from agents import Agent, Runner, function_tool
from ringfence.agents.openai import AgentJob
from tools import get_price, report, set_price

from scripted import openai_model

agent = Agent[None]("shop", model=openai_model(), tools=[function_tool(get_price), function_tool(set_price)])

with ringfence.Client(role="worker").take(sys.argv[1]) as lease:
    job = AgentJob(lease, reads=["get_price"], guarded=True)
    result = Runner.run_sync(job.wrap(agent), "Lower the price of product 1 by 10%.")
    report(job.finish(result))
