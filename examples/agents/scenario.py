r"""The script that replaces a model, and the crashes to demonstrate. A real agent needs neither.

The agents open a ticket in a guarded service, and page someone by appending to
`ringfence-data/agent/pages.txt`. They need no API key. With `ringfence up` running, start that service:

    pip install ./sdk/python -r examples/agents/requirements.txt
    export RINGFENCE_DIR=$PWD/ringfence-data
    cargo run --example tickets -- \
      --cluster http://127.0.0.1:7101 --listen 127.0.0.1:8080 --db ringfence-data/tickets.sqlite &

Have an agent kill itself after each effect, and then let it finish. There is one ticket and one page:

    CRASH=in:open_ticket python examples/agents/langgraph_agent.py alert-7
    CRASH=after:page_on_call python examples/agents/langgraph_agent.py alert-7
    python examples/agents/langgraph_agent.py alert-7

With `CRASH=in:page_on_call`, it dies inside a tool whose target cannot recognize a retry. The restarted agent
stops, and names an operation for `ringfence op resolve`.
"""

import os
import signal
import uuid
from dataclasses import dataclass, field

STEPS = ["open_ticket", "page_on_call"]


@dataclass
class ToolCall:
    name: str
    arguments: dict[str, str]
    # As with a real model, a repeated call has a new ID.
    id: str = field(default_factory=lambda: f"call_{uuid.uuid4().hex}")


def next_step(alert: str, results: list[str]) -> ToolCall | str:
    """Return the next tool call or the final message, given the tool results so far."""
    if len(results) < len(STEPS):
        return ToolCall(STEPS[len(results)], {"alert": alert})
    return f"{alert}: {', '.join(results)}"


def crash_point(name: str) -> None:
    """Kill this process if CRASH names this point."""
    if os.environ.get("CRASH") == name:
        os.kill(os.getpid(), signal.SIGKILL)
