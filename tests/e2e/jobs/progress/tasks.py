"""The work of one history. Each task makes one write, whose body has the task's number."""

import itertools
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from random import Random

from .checker import Row

READS = ("direct", "list", "search")
CREATIONS = {"create": "/tickets", "create private": "/private-tickets"}
# `close` and `follow up` decide on the same body in each try. The latter edits the ticket of the creation
# before it, without a read. `blind retry` follows its first conflict with a read and the old body.
# A `draft` is read in one step, and saved in the next.
KINDS = ("append", "close", "close", "blind retry", "draft", *CREATIONS)


@dataclass(frozen=True)
class Task:
    number: int
    kind: str
    method: str
    read: str
    ticket: int
    board: str

    @property
    def new_ticket(self) -> Row:
        return {"board": self.board, "status": "open", "owner": "bot", "notes": f"task {self.number}"}

    def decide(self, copy: Row) -> Row:
        if self.kind in ("close", "follow up"):
            return {"status": f"closed by task {self.number}"}
        kept = {name: copy[name] for name in ("status", "owner") if self.method == "PUT"}
        return kept | {"notes": f"{copy['notes']}, task {self.number}"}


class Tasks:
    """Has each kind, goes on until the last event, and then has two more. Each attempt gets the same."""

    def __init__(
        self,
        random: Random,
        kinds: Sequence[str],
        board: str,
        tickets: Sequence[int],
        is_calm: Callable[[], bool],
    ) -> None:
        self.known: list[Task] = []
        self._unknown = self._draw(random, kinds, board, tickets, is_calm)

    def __iter__(self) -> Iterator[Task]:
        yield from self.known.copy()
        while task := next(self._unknown, None):
            self.known.append(task)
            yield task

    def _draw(
        self,
        random: Random,
        kinds: Sequence[str],
        board: str,
        tickets: Sequence[int],
        is_calm: Callable[[], bool],
    ) -> Iterator[Task]:
        def in_order() -> Iterator[str]:
            order = itertools.cycle(random.sample(kinds, len(kinds)))
            yield from itertools.islice(order, len(kinds))
            yield from itertools.takewhile(lambda _: not is_calm(), order)
            yield from random.sample(["append", "close"], 2)

        reads = itertools.cycle(random.sample(READS, len(READS)))
        for first in in_order():
            for kind in [first, "follow up"] if first in CREATIONS else [first]:
                read = "direct" if kind in (*CREATIONS, "follow up") else next(reads)
                method = random.choice(["PUT", "PATCH"])
                yield Task(len(self.known), kind, method, read, random.choice(tickets), board)
