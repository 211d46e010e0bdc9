"""The clients whose progress is checked."""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from . import agent
from .history import History
from .programs import Call, Loop
from .storm import EVENTS
from .tasks import KINDS
from .testbed import Testbed


@dataclass(frozen=True)
class Subject:
    sdk: str
    style: str
    """`loop`, `call` or `agent`."""
    holder: str
    """`lease` or `job`."""
    via: str = "guard"

    def __str__(self) -> str:
        return f"{self.sdk}-{self.style}-{self.holder}-{self.via}"

    @property
    def events(self) -> list[str]:
        return [*EVENTS, "takeover"] if self.holder == "job" else [*EVENTS]

    @property
    def kinds(self) -> Sequence[str]:
        return agent.KINDS if self.style == "agent" else KINDS

    def play(self, history: History) -> None:
        testbed = history.testbed
        with history.checked():
            if self.style == "agent":
                agent.Agent(history, testbed.agent_driver(self.sdk)).run()
            else:
                program = Call if self.style == "call" else Loop
                program(history, testbed.driver(self.sdk), is_job=self.holder == "job").run()

    def measure(
        self, testbed: Testbed, seeds: Iterable[int], more_events: Sequence[str] = ()
    ) -> Counter[str]:
        """Check one history for each seed, and return the sums of their counts."""
        counts, events = Counter[str](), [*self.events, *more_events]
        for seed in seeds:
            self.play(history := History(testbed, seed, events, self.kinds, self.via))
            assert history.storm.injected.keys() >= set(events)
            counts["writes"] += len(history.tasks.known)
            counts["edits by others"] += len(history.storm.others)
            counts["rejections"] += history.statuses[412] + history.statuses[428]
            counts["busy"] += history.statuses[503]
            for tries, tasks in history.progress.further_tries.items():
                counts[f"{tries} more tries"] += tasks
        return counts
