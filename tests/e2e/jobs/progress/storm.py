"""The faults and the other writers of one history. They act on the link to the service, at a request."""

import itertools
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from random import Random
from typing import Any
from uuid import uuid4

import httpx

from harness import wait_until
from harness.api import HTTP
from harness.gateway import DROP, Received, Reply
from jobs.agents.shop import forward

from .checker import Progress
from .tasks import Task
from .testbed import SCOPE, Testbed

Deliver = Callable[[], Reply]

EVENTS = (
    *["edit"] * 3,
    "rival",
    "locked row",
    "lost read",
    "lost request",
    "lost response",
    "truncated response",
    "proxy timeout",
    "delayed request",
    "freeze",
    "compaction",
    "vacuum",
)
# These outdate all positions, which would hide a needless conflict, so only some histories have them.
MIGRATIONS = ("protect", "new column")
RESTARTS = ("postgres restart", "service restart")
LOSSES = {"lost request", "lost response", "truncated response", "proxy timeout", "delayed request"}
OF_WRITES = LOSSES | {"locked row", "freeze"}
FAULTS = OF_WRITES | {"lost read", "takeover"}
# The events at a task's first write that chance would rarely put there.
AIMED = {
    "close": ["edit of status", "edit of owner"],
    "blind retry": ["edit of notes"],
    "draft": ["edit"],
    "create": ["lost response"],
    "create private": ["lost response"],
    "follow up": ["truncated response"],
}
COLUMNS = ("status", "owner", "notes")
FREEZE_S = 0.2
POSITION = "Ringfence-Read-Position"


def is_write(request: Received) -> bool:
    return request.method != "GET" and not request.path.endswith("/search")


class Storm:
    """Has each of its events once, in a seeded order."""

    def __init__(
        self,
        testbed: Testbed,
        random: Random,
        events: Sequence[str],
        kinds: Sequence[str],
        progress: Progress,
    ) -> None:
        self._testbed, self._random, self._progress = testbed, random, progress
        self._events = random.sample(events, len(events))
        kinds = [*kinds, "follow up"] if "create" in kinds else kinds
        self._aimed = {
            kind: random.sample(names, len(names)) for kind, names in AIMED.items() if kind in kinds
        }
        self._next_aimed: str | None = None
        self._delayed: list[Deliver] = []
        self._thaws: list[threading.Timer] = []
        self._values, self._lock = itertools.count(1), threading.Lock()
        self._edited: set[int] = set()
        self._ticket, self._last_task = 0, -1

        self.injected: Counter[str] = Counter()
        self.others: set[int] = set()
        """The numbers of the other writers' entries in the log."""
        self.job: str | None = None
        self.is_worker_replaced = self.has_unnoticed_rewrite = False
        self.trace: list[str] = []
        self.errors: list[Exception] = []
        """Those of the storm itself, which the client would take for a lost response."""

    def aim(self, task: Task, ticket: int) -> None:
        """Take note of the client's task, and of the ticket that the other writers should mostly edit."""
        self._ticket = ticket
        if task.number > self._last_task:
            names = self._aimed.get(task.kind)
            self._last_task, self._next_aimed = task.number, names.pop() if names else None

    def notice_rewrite(self) -> bool:
        """Return whether the table was rewritten since the guard last checked a write."""
        was_unnoticed, self.has_unnoticed_rewrite = self.has_unnoticed_rewrite, False
        return was_unnoticed

    def has_outdated(self, ticket: int) -> bool:
        """Return whether anything can have outdated a copy of the ticket."""
        return ticket in self._edited or any(
            self.injected[name] for name in (*MIGRATIONS, "postgres restart")
        )

    def carry(self, destination: str, request: Received) -> Reply:
        with self._lock:
            try:
                return self._carry(request, partial(forward, request, destination))
            except Exception as error:
                self.errors.append(error)
                return DROP

    def _carry(self, request: Received, deliver: Deliver) -> Reply:
        self.deliver_delayed(0.1)
        inject = partial(self._inject, request, deliver)
        if is_write(request) and (name := self._next_aimed):
            self._next_aimed = None
            return self._happen(name, inject, deliver)
        return inject()

    def is_over(self) -> bool:
        return not (self._events or any(self._aimed.values()))

    def deliver_delayed(self, probability: float) -> None:
        for deliver in [each for each in self._delayed if self._random.random() < probability]:
            self._delayed.remove(deliver)
            self._progress.note_event()
            self.trace.append(f"late delivery: {deliver().status}")

    def thaw(self) -> None:
        while self._thaws:
            self._thaws.pop().join()

    def _inject(self, request: Received, deliver: Deliver) -> Reply:
        """Several events can meet one request. Each wraps the next."""
        excluded = {"lost read"} if is_write(request) else OF_WRITES
        name = next((each for each in self._events if each not in excluded), None)
        if not name or self._random.random() > (0.45 if is_write(request) else 0.2):
            return deliver()

        self._events.remove(name)
        return self._happen(name, partial(self._inject, request, deliver), deliver)

    def _happen(self, name: str, proceed: Deliver, deliver: Deliver) -> Reply:
        """`proceed` may add further events, and `deliver` does not."""
        self.injected[name] += 1
        self.trace.append(name)
        (self._progress.note_fault if name in FAULTS else self._progress.note_event)()
        match name:
            case "lost request":
                return DROP
            case "delayed request":
                self._delayed.append(deliver)
                return DROP
            case "lost response" | "lost read" | "proxy timeout" | "truncated response":
                reply = proceed()
                self.trace.append(f"lost: {reply.status}")
                return _lost(name, reply)
            case "locked row":
                with self._other_writer(), closing(self._testbed.connect()) as db, db.transaction():
                    db.execute(*self._edit(self._random.choice(COLUMNS)))
                    return deliver()
            case "takeover":
                # The write can arrive before the takeover or after it.
                early = proceed() if self._random.random() < 0.5 else None
                self._take_over()
                return early or proceed()
            case _:
                self._precede(name)
                return proceed()

    def _precede(self, name: str) -> None:
        testbed = self._testbed
        match name.split(" of "):
            case ["edit", *column]:
                with self._other_writer():
                    testbed.db.execute(*self._edit(*column or [self._random.choice(COLUMNS)]))
            case ["rival"]:
                self.thaw()
                with self._other_writer():
                    wait_until("the rival has written", self._edit_as_rival)
            case ["freeze"]:
                self._freeze()
            case ["compaction"]:
                testbed.db.execute("SELECT ringfence.compact(%s)", [f"shop/tickets/{self._ticket}"])
            case ["vacuum"]:
                testbed.db.execute("VACUUM (FULL, FREEZE, ANALYZE) tickets, ringfence.changes")
                self.has_unnoticed_rewrite = True
            case ["new column"]:
                testbed.db.execute("ALTER TABLE tickets ADD spare text; ALTER TABLE tickets DROP spare")
            case ["protect"]:
                testbed.db.execute("SELECT ringfence.protect('tickets', 'shop/tickets/{id}')")
            case ["postgres restart"]:
                testbed.restart_postgres()
            case ["service restart"]:
                testbed.restart_service()
            case _:
                raise AssertionError(f"unknown event {name}")

    @contextmanager
    def _other_writer(self) -> Iterator[None]:
        """Mark the next entry of the log. The client cannot write first, because its request waits here."""
        [(last,)] = self._testbed.db.execute("SELECT coalesce(max(number), 0) FROM log")
        yield
        [(number,)] = self._testbed.db.execute("SELECT min(number) FROM log WHERE number > %s", [last])
        self.others.add(number)
        self._edited.add(self._ticket)

    def _edit(self, column: str) -> tuple[Any, list[Any]]:
        """Every value is new, so an equal row has not changed."""
        sql = f"UPDATE tickets SET {column} = {column} || %s WHERE id = %s"
        return sql, [f", ann {next(self._values)}", self._ticket]

    @contextmanager
    def _rival_grant(self) -> Iterator[str]:
        lease = self._testbed.rival.acquire(SCOPE, "optimistic")
        yield lease["grant"]
        self._testbed.rival.call("DELETE", f"/v1/leases/{lease['id']}")

    def _patch(self, grant: str, ticket: int, body: object, read: httpx.Response) -> httpx.Response:
        headers = {"Ringfence-Grant": grant, "Idempotency-Key": uuid4().hex, POSITION: read.headers[POSITION]}
        return HTTP.patch(f"{self._testbed.service_url}/tickets/{ticket}", headers=headers, json=body)

    def _read(self) -> httpx.Response:
        url = f"{self._testbed.service_url}/tickets/{self._ticket}"
        return HTTP.get(url, headers={"Ringfence-Read": "true"}).raise_for_status()

    def _edit_as_rival(self) -> bool:
        with self._rival_grant() as grant:
            read = self._read()
            body = {"notes": f"{read.json()['notes']}, rival {next(self._values)}"}
            return self._patch(grant, self._ticket, body, read).is_success

    def _freeze(self) -> None:
        def set_frozen(frozen: bool) -> None:
            self._testbed.admin.call("POST", "/v1/freeze", {"frozen": frozen, "reason": "drill"})

        read = self._read()
        with self._rival_grant() as grant:
            set_frozen(True)
            try:
                wait_until(
                    "the guard has the freeze", lambda: "frozen" in self._patch(grant, 0, {}, read).text, 10
                )
            finally:
                self._thaws.append(threading.Timer(FREEZE_S, set_frozen, [False]))
                self._thaws[-1].start()

    def _take_over(self) -> None:
        """End the worker's lease, as its expiry would. The worker does not know that, and goes on."""
        orchestrator = self._testbed.orchestrator
        run = orchestrator.call("GET", f"/v1/assignments/{self.job}")["attempts"][-1]["run"]
        orchestrator.call("POST", f"/v1/runs/{run}/end", {"reason": "the worker hangs"})
        self.is_worker_replaced = True


def _lost(name: str, reply: Reply) -> Reply:
    if name == "proxy timeout":
        return Reply(504, b"timed out")
    if name == "truncated response" and reply.status and isinstance(reply.body, bytes):
        return Reply(reply.status, headers=reply.headers, chunks=[reply.body[:5]], truncated=True)
    return DROP
