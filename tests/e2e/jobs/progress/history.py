"""One seeded history: the tickets, the tasks and the storm that a client meets, and the verdict."""

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from random import Random
from uuid import uuid4

from harness.gateway import Received, Reply
from jobs.agents.shop import forward

from .checker import Change, Decision, Progress, check_writes
from .storm import Storm, is_write
from .tasks import Tasks
from .testbed import SCOPE, Testbed

TICKETS = 2
MAX_TRACE_LINES = 600


class History:
    def __init__(
        self, testbed: Testbed, seed: int, events: Sequence[str], kinds: Sequence[str], via: str
    ) -> None:
        """`via` is `guard`, or `gateway` with the storm before it, or `upstream` with the storm behind it."""
        self.testbed, self.seed, self.random = testbed, seed, Random(f"client {seed}")
        self.progress, self.decisions = Progress(), list[Decision]()
        self.storm = Storm(testbed, Random(f"storm {seed}"), events, kinds, self.progress)
        self.statuses: Counter[int | None] = Counter()
        """Those of the client's writes."""

        self._board = uuid4().hex
        insert = "INSERT INTO tickets (board, status, owner, notes) VALUES (%s, 'open', '', '') RETURNING id"
        tickets = [id for _ in range(TICKETS) for (id,) in testbed.db.execute(insert, [self._board])]
        [(self._start,)] = testbed.db.execute("SELECT max(number) FROM log")
        self.tasks = Tasks(Random(f"tasks {seed}"), kinds, self._board, tickets, self.storm.is_over)

        self.gateway = None if via == "guard" else testbed.front.url
        self.url = f"{testbed.front.url}/shop" if self.gateway else testbed.front.url
        self._connect(via)

    def _connect(self, via: str) -> None:
        testbed = self.testbed
        front = partial(self.storm.carry, testbed.gateway.url if self.gateway else testbed.service_url)
        testbed.back.default = partial(forward, base=testbed.service_url)
        if via == "upstream":
            front = partial(forward, base=testbed.gateway.url)
            testbed.back.default = partial(self.storm.carry, testbed.service_url)

        def record(request: Received) -> Reply:
            reply = front(request)
            self.statuses[reply.status] += is_write(request)
            kind = "lookup" if "Ringfence-Lookup" in request.headers else request.method
            self.note(f"{kind} {request.path} {request.body.decode()} -> {reply.status}")
            if is_write(request):
                self.note(f"    {request.headers.get('Ringfence-Read-Position')}\n    {reply.body!r:.900}")
            return reply

        testbed.front.default = record

    def note(self, line: str) -> None:
        self.storm.trace.append(line)

    def assign(self) -> str:
        request = {"job": self._board, "write_set": [{"scope": SCOPE, "mode": "optimistic"}], "strict": True}
        self.storm.job = str(self.testbed.orchestrator.call("POST", "/v1/assignments", request)["id"])
        return self.storm.job

    def begin_attempt(self) -> None:
        self.note("new attempt")
        self._await_storm()
        self.storm.is_worker_replaced = False
        self.progress.begin_attempt()

    def begin_try(self, task: int) -> None:
        self._await_storm()
        self.progress.begin_try(task)

    def _await_storm(self) -> None:
        """A freeze and a takeover outlast their request. No try counts before their end."""
        self.storm.thaw()
        if self.storm.is_worker_replaced:
            self.progress.note_fault()
        if self.storm.errors:
            raise self.storm.errors[0]
        assert len(self.storm.trace) < MAX_TRACE_LINES, "the history does not end"

    @contextmanager
    def checked(self) -> Iterator[None]:
        """Surround the client's work. A failure gets the history's trace."""
        try:
            yield
            self._await_storm()
            self.storm.deliver_delayed(1)
            check_writes(len(self.tasks.known), self.decisions, self._changes())
        except Exception as error:
            error.add_note("\n".join([f"Seed {self.seed}:", *self.storm.trace]))
            raise
        finally:
            self.storm.thaw()

    def _changes(self) -> list[Change]:
        sql = "SELECT number, old, new FROM log WHERE number > %s AND new ->> 'board' = %s ORDER BY number"
        entries = self.testbed.db.execute(sql, [self._start, self._board])
        return [Change(old, new) for number, old, new in entries if number not in self.storm.others]
