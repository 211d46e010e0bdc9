"""Compares the upstream's history with what agents were told and with what the cluster recorded."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence, Set
from dataclasses import dataclass

# Only a fault causes these.
FAULT_EVENTS = (
    "resolved succeeded",
    "resolved failed",
    "deduplicated",
    "unfinished response stalled",
    "unfinished response cut",
    "unfinished write applied later",
    "SSH command resolved",
    "lookup found nothing",
    "lookup settled a write",
    "version resend accepted",
    "version resend rejected",
)
REQUIRED_EVENTS = ("replayed", "blocked", "late", "SSH command", *FAULT_EVENTS)


@dataclass(frozen=True)
class Effect:
    resource: str
    key: str
    operation: str
    fence: int


def violations(
    history: Sequence[Effect], acknowledged: Set[str], states: Mapping[str, str]
) -> Iterator[tuple[str, object]]:
    """Yield the name and evidence of each violation. Every write must have finished.

    `acknowledged` has the keys that agents saw succeed, and `states` the recorded state of each operation.
    """
    counts = Counter(effect.key for effect in history)
    yield from (("duplicate", key) for key, count in counts.items() if count > 1)
    yield from (("lost", key) for key in acknowledged - counts.keys())
    yield from (("phantom", key) for key in counts.keys() - acknowledged)
    applied = {effect.operation for effect in history}
    for operation in applied | states.keys():
        if states.get(operation) != ("succeeded" if operation in applied else "failed"):
            yield "misrecorded", (operation, states.get(operation))
    previous: dict[str, Effect] = {}
    for effect in history:
        if effect.fence < previous.get(effect.resource, effect).fence:
            yield "reordered", (previous[effect.resource], effect)
        previous[effect.resource] = effect


def unexercised(events: Counter[str]) -> list[str]:
    """Return the situations that a meaningful run has, but this one did not."""
    return [event for event in REQUIRED_EVENTS if not events[event]]
