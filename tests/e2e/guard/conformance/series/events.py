"""The events of a series. Each waits until the clients have met it, so none can pass without an effect."""

import threading
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from random import Random

from harness import wait_until

from ..database import query
from ..deployment import Deployment, Note
from .clients import NOTES, Client
from .history import LOG_REPLACEMENTS, TEMPORARY, History

WRITERS = 3
PAUSE_S = 0.1
_EDITS = "SELECT count(*) FROM edits"


class Series:
    """The seed decides the clients' choices and the work between events, but not the threads' timing."""

    def __init__(self, deployment: Deployment, random: Random, reseed: bool = True) -> None:
        self._deployment, self._database = deployment, deployment.database
        self._random, self._reseed = random, reseed
        self._history = History()
        self._threads: list[Future[None]] = []
        self._stopped = threading.Event()

    def run(self, events: Sequence[Callable[["Series"], None]]) -> dict[str, list[str]]:
        """Return the violations."""
        self._create_notes()
        steps = [self._client().take_turn for _ in range(WRITERS)] + [self._client().pay]
        with ThreadPoolExecutor(len(steps)) as pool:
            self._threads = [pool.submit(self._repeat, step) for step in steps]
            try:
                self._wait("a revoked holder insists", lambda: self._history.forbidden)
                for event in events:
                    event(self)
                    self._wait_for_work()
            finally:
                self._stopped.set()
        for thread in self._threads:
            thread.result()
        self._retry_charges()
        return self._history.violations(self._database.log, self._deployment.charges())

    def restore(self) -> None:
        dump = self._database.dump()
        self._lose_work_and_reseed(lambda: self._database.restore(dump))

    def promotion(self) -> None:
        replica = self._database.lagging_replica()
        self._lose_work_and_reseed(lambda: self._database.fail_over(replica))

    def unattended_failover(self) -> None:
        replica = self._database.lagging_replica()
        self._wait_for_work()
        assert query(replica.dsn, _EDITS) < query(self._database.dsn, _EDITS), "the replica does not lag"
        self._database.fail_over(replica)
        self._wait_for_work()

    def database_outage(self) -> None:
        primary, outcomes = self._database.primary, self._history.outcomes
        self._random.choice([primary.crash, primary.shut_down])()
        start = len(outcomes)
        self._wait("requests get 503", lambda: sum(each in TEMPORARY for each in outcomes[start:]) >= 5)
        primary.start()

    def cluster_outage(self) -> None:
        [node], note = self._deployment.cluster.nodes, Note(f"offline-{len(self._history.outcomes)}")
        lease, client = self._deployment.acquire(note.id), self._client()
        node.kill()
        self._wait("a holder writes without the cluster", lambda: client.write_once(lease, note) == "ok")
        node.start().wait_ready()

    def _lose_work_and_reseed(self, go_back: Callable[[], None]) -> None:
        self._wait_for_work()
        self._deployment.service.process.kill()
        edits = query(self._database.dsn, _EDITS)
        go_back()
        assert query(self._database.dsn, _EDITS) < edits, "no write was lost"
        # A disk snapshot keeps the timeline. A new one would make up for a reseed that does not work.
        query(self._database.dsn, "UPDATE ringfence.history SET timeline = DEFAULT")
        self._deployment.start_service(self._reseed)

    def _create_notes(self) -> None:
        query(self._database.dsn, LOG_REPLACEMENTS)
        for id in NOTES:
            lease = self._deployment.acquire(id)
            self._client().write(lease, Note(id))
            self._deployment.release(lease)

    def _retry_charges(self) -> None:
        """Send every charge again, including those whose records were lost."""
        client = self._client()
        for key in self._history.paid.copy():
            client.pay(key)

    def _client(self) -> Client:
        return Client(self._deployment, self._history, self._random.random())

    def _repeat(self, step: Callable[[], None]) -> None:
        while not self._stopped.wait(PAUSE_S):
            step()

    def _wait_for_work(self) -> None:
        written, paid = self._history.written, self._history.paid
        start, charges = len(written), len(paid) + 2
        wanted = Counter({id: self._random.randint(3, 5) for id in NOTES})
        self._wait("each note is written", lambda: Counter(note.id for note in written[start:]) >= wanted)
        self._wait("charges succeed", lambda: len(paid) >= charges)

    def _wait(self, description: str, probe: Callable[[], object]) -> None:
        def checked_probe() -> object:
            process = self._deployment.service.process
            assert process.running, process.stderr[-3000:]
            for thread in filter(Future.done, self._threads):
                thread.result()
            return probe()

        wait_until(description, checked_probe)


EVENTS = (
    Series.restore,
    Series.promotion,
    Series.unattended_failover,
    Series.database_outage,
    Series.cluster_outage,
)
