"""The script that replaces a model, and the crashes to demonstrate. A real agent needs neither."""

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
