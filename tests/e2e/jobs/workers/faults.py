"""A seeded network between a worker and both the cluster and the service."""

from collections import Counter
from collections.abc import Callable
from functools import partial
from random import Random

from harness.gateway import DROP, Received, Reply

FAULTS = (
    "crash before",
    "crash after",
    "crash in flight",
    "lost request",
    "lost response",
    "delayed request",
)
Forward = Callable[[Received], Reply]


class Network:
    """Each request of an attempt is a point, at which `faults` can name a fault."""

    def __init__(self, random: Random) -> None:
        self.injected: Counter[str] = Counter()
        self._random = random
        self._delayed: list[Callable[[], Reply]] = []
        self.start_attempt({})

    def start_attempt(self, faults: dict[int, str]) -> None:
        self._faults, self.points, self.has_crashed = faults, 0, False

    def deliver_delayed(self, probability: float) -> None:
        for deliver in [each for each in self._delayed if self._random.random() < probability]:
            self._delayed.remove(deliver)
            deliver()

    def carry(self, forward: Forward, request: Received) -> Reply:
        # No request of a crashed worker arrives, not even its cleanup. This status keeps it from retrying.
        if self.has_crashed:
            return Reply(400)
        # The timing of renewals must not change what a seed does.
        if request.path.startswith(("/v1/leases", "/v1/revocations")):
            return forward(request)

        self.deliver_delayed(0.15)
        fault, self.points = self._faults.get(self.points), self.points + 1
        if not fault:
            return forward(request)

        self.injected[fault] += 1
        self.has_crashed = fault.startswith("crash")
        if fault in ("crash after", "lost response"):
            forward(request)
        elif fault in ("crash in flight", "delayed request"):
            self._delayed.append(partial(forward, request))
        return DROP
