"""Compares the upstream's history with what clients were told and with what the cluster recorded."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby, pairwise
from typing import Literal

# A create, a write that is not safe to repeat, and a repeatable write that depends on a read.
RESOURCES = ("tickets", "journal", "counter")
TICKETS, JOURNAL, COUNTER = RESOURCES

# Only a fault causes these.
FAULT_EVENTS = (
    "tickets replayed",
    "journal replayed",
    "counter replayed",
    "tickets unknown",
    "journal unknown",
    "counter resent",
    "client disconnected",
    "journal applied late",
    "counter applied late",
    "journal discarded",
    "counter discarded",
)
REQUIRED_EVENTS = (*(f"{each} succeeded" for each in RESOURCES), "counter stale", "queued", *FAULT_EVENTS)

# The agent of a write that did not pass through the gateway.
OUTSIDER = -1

Outcome = Literal["succeeded", "rejected", "unknown"]


@dataclass(frozen=True)
class Effect:
    """An applied request. `write` identifies what the client intended, and is the same in its retries."""

    resource: str
    write: str
    agent: int
    value: int
    operation: str | None
    fence: int


def violations(
    history: Sequence[Effect], outcomes: Mapping[str, Outcome], states: Mapping[str, str]
) -> Iterator[tuple[str, object]]:
    """Yield the name and evidence of each violation. An unknown write may or may not have taken effect.

    `outcomes` has what the client knows of each write, and `states` the recorded state of each operation.
    """
    effects: defaultdict[str, list[Effect]] = defaultdict(list)
    for effect in history:
        effects[effect.resource].append(effect)
    # Copies of a repeatable write are one effect, unless another write lands between them.
    effects[COUNTER] = [next(copies) for _, copies in groupby(effects[COUNTER], lambda it: it.write)]
    counts = Counter(effect.write for each in effects.values() for effect in each)
    yield from (("duplicate", write) for write, count in counts.items() if count > 1)
    for write, outcome in outcomes.items():
        if outcome == ("rejected" if counts[write] else "succeeded"):
            yield "phantom" if counts[write] else "lost", write
    applied = {effect.operation for effect in history}
    for operation, state in states.items():
        if state in (("failed", "canceled", "queued") if operation in applied else ("succeeded",)):
            yield "misrecorded", (operation, state)
    # Creates run in parallel, so they have no order.
    for resource in (JOURNAL, COUNTER):
        pairs = pairwise(effect for effect in effects[resource] if effect.agent != OUTSIDER)
        yield from (("reordered", (first, second)) for first, second in pairs if second.fence < first.fence)
    yield from _lost_updates(effects[COUNTER], outcomes)


def _lost_updates(effects: Sequence[Effect], outcomes: Mapping[str, Outcome]) -> Iterator[tuple[str, object]]:
    for first, second in pairwise(effects):
        # A run is not checked against itself, so it can replace a write that it has given up as unknown.
        is_given_up = first.agent == second.agent and outcomes.get(first.write) == "unknown"
        if second.value != first.value + 1 and not (is_given_up and second.value == first.value):
            yield "lost update", (first, second)


def unexercised(events: Counter[str]) -> list[str]:
    """Return the situations that a meaningful run has, but this one did not."""
    return [event for event in REQUIRED_EVENTS if not events[event]]
