"""The model calls `pay` twice, and the second call only returns the first result.

Copy it next to `tools.py` of the guide and `scripted.py`, and pass the ID of a job.
"""

import sys

import ringfence
from pydantic_ai import Agent
from ringfence.agents.pydantic_ai import AgentJob
from tools import report

from scripted import pydantic_model

with ringfence.Client(role="worker").take(sys.argv[1]) as lease:

    @lease.once("orders/7", "pay", slot="order-7")
    def pay() -> str:
        """Pay for the order."""
        print("charging the card")
        return "paid"

    job = AgentJob(lease, guarded=True)
    agent = Agent(pydantic_model("pay", "pay"), tools=[pay], capabilities=[job.capability])
    report(job.finish(agent.run_sync("Pay for order 7.")))

# Output:
# charging the card
