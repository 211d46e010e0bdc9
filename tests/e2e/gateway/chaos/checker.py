"""Compares the upstream's history with what agents were told. It reads nothing from the cluster."""

from collections import Counter
from collections.abc import Iterator, Sequence, Set
from dataclasses import dataclass

REQUIRED_EVENTS = ("replayed", "blocked", "deduplicated", "late", "resolved succeeded", "resolved failed")


@dataclass(frozen=True)
class Effect:
    resource: str
    key: str
    operation: str
    fence: int


def violations(history: Sequence[Effect], acknowledged: Set[str]) -> Iterator[tuple[str, object]]:
    """Yield the name and evidence of each violation. Every write must have finished."""
    counts = Counter(effect.key for effect in history)
    yield from (("duplicate", key) for key, count in counts.items() if count > 1)
    yield from (("lost", key) for key in acknowledged - counts.keys())
    yield from (("phantom", key) for key in counts.keys() - acknowledged)
    previous: dict[str, Effect] = {}
    for effect in history:
        if effect.fence < previous.get(effect.resource, effect).fence:
            yield "reordered", (previous[effect.resource], effect)
        previous[effect.resource] = effect


def unexercised(events: Counter[str]) -> list[str]:
    """Return the situations that a meaningful run has, but this one did not."""
    return [event for event in REQUIRED_EVENTS if not events[event]]
