"""Two tools that take effect once per alert. All agents use them unchanged."""

import os
from pathlib import Path

import httpx
import ringfence

from scenario import crash_point

STATE = Path(os.environ.get("AGENT_STATE", "ringfence-data/agent"))
TICKETS_URL = os.environ.get("TICKETS_URL", "http://127.0.0.1:8080")
# A restarted agent waits for its old lease to expire.
TTL_S = 3

client = ringfence.Client()


# The guarded service deduplicates by the operation's key, so an unknown outcome is safe to retry.
@client.once("ticket-queue/ops", "create", slot="{alert}", ttl=TTL_S, idempotent=True)
def open_ticket(alert: str) -> str:
    """Open a ticket for an alert."""
    ticket = {"source": "agent", "source_event_id": ringfence.current_attempt().key, "title": alert}
    response = httpx.post(f"{TICKETS_URL}/v1/queues/ops/tickets", json=ticket, auth=ringfence.GuardAuth())
    response.raise_for_status()
    crash_point("in:open_ticket")
    return f"opened ticket {response.json()['id']}"


# The file stands for a pager that cannot deduplicate, so an unknown outcome stops the agent.
@client.once("pager/on-call", "page", slot="{alert}", ttl=TTL_S)
def page_on_call(alert: str) -> str:
    """Page the on-call engineer about an alert."""
    with (STATE / "pages.txt").open("a") as pager:
        print(alert, file=pager)
    crash_point("in:page_on_call")
    return "paged on-call"
