"""Runs the guide's agent as a job on LangChain.

Copy it next to `tools.py` of the guide and `scripted.py`, and pass the ID of a job.
"""

import sys

import ringfence
from langchain.agents import create_agent
from ringfence.agents.langgraph import AgentJob
from tools import get_price, report, set_price

from scripted import langchain_model

with ringfence.Client(role="worker").take(sys.argv[1]) as lease:
    job = AgentJob(lease, reads=["get_price"], guarded=True)
    agent = create_agent(langchain_model(), [get_price, set_price], middleware=[job.middleware])
    result = agent.invoke({"messages": [{"role": "user", "content": "Lower the price of product 1 by 10%."}]})
    report(job.finish(result))
