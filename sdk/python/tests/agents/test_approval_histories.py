"""Seeded jobs whose writes await approvals, with the real decisions and a model of the guard and the cluster.

The language model repeats every open call, and often ignores the advice to read. The checks use only the
times of changes, and no position or writer ID.
"""

import random
from collections import Counter
from dataclasses import dataclass, field, replace

import pytest

from ringfence._request.position_header import PositionHeader
from ringfence.agents._checks.conflicts import Conflicts, PositionConflict, reads_before_asking
from ringfence.agents._checks.write_positions import WritePositions, relevant_requests
from ringfence.agents._common.failures import PENDING, STALE, Failure
from ringfence.agents._conversation.positions import Positions, read_receipts
from ringfence.agents._history.label import Label

from .histories import call_of, ledger_of

ORDERS, LINES = ["order/1", "order/2"], ["line/1", "line/2"]


@dataclass
class Database:
    time: int = 1
    epoch: int = 1
    changes: list[tuple[str, int, str]] = field(default_factory=list)

    def change(self, resources, writer="person"):
        self.time += 1
        self.changes += [(each, self.time, writer) for each in resources]

    def version(self, resource):
        return str(1 + sum(name == resource for name, _, _ in self.changes))

    def read(self, resource):
        position = f"{self.epoch:020x}.{self.time:013x}"
        return (
            f"{resource}={position},{resource};{self.version(resource)}={position}" if resource else position
        )

    def conflicts(self, header, resource):
        positions = [header.direct[resource]] if resource in header.direct else header.general
        if any(int(each[:20], 16) != self.epoch for each in positions):
            return True
        later = (
            each for each in self.changes if each[0] == resource and each[1] > int(min(positions)[21:], 16)
        )
        is_same = header.versions.get(resource) == self.version(resource)
        return not is_same and any(writer != header.writer for _, _, writer in later)


class Job:
    """`writes` has the resources of each call, its route's own first. A call named `big…` needs approval."""

    def __init__(self, seed):
        rng = self.rng = random.Random(seed)
        self.db, self.rate = Database(), rng.choice((0, 0.05, 0.2))
        self.obedience, self.storage = rng.choice((0.1, 0.5)), rng.choice((0, 0.5, 0.9))
        self.writes = {
            f"{rng.choice(('big', 'big', 'small'))}{number}": [
                rng.choice(ORDERS),
                *rng.sample(LINES, rng.randrange(3)),
            ]
            for number in range(rng.randint(1, 4))
        }
        self.history, self.requests, self.approved = {}, {}, set()
        self.asked, self.allowed, self.events = Counter(), Counter(), Counter()
        self.attempt = self.replies = 0

    def interfere(self, is_paused=False):
        if self.rng.random() < (0.8 if is_paused else self.rate):
            self.db.change([resource := self.rng.choice(ORDERS + LINES)])
            self.allowed.update(name for name, each in self.writes.items() if resource in each)
        if self.rng.random() < self.rate / 4:
            self.db.epoch += 1
            # The guard names the other resources only once the route's own has passed.
            self.allowed.update({name: len(each[:2]) for name, each in self.writes.items()})

    def read(self, resource=""):
        self.interfere()
        receipts = read_receipts("shop", PositionHeader.parse(self.db.read(resource)))
        self.conflicts.note_read((), Positions("job", receipts))
        self.receipts += receipts
        self.known = dict.fromkeys(ORDERS + LINES, self.db.time) | self.known | {resource: self.db.time}

    def serve(self, name, header):
        """Return the resources in conflict, `PENDING`, or nothing if the write is applied."""
        own, *others = self.writes[name]
        headers = [header, *([self.requests[name]] if name in self.approved else [])]
        if any(self.db.conflicts(each, own) for each in headers):
            return [own]
        if name.startswith("big") and name not in self.approved:
            self.asked[name] += name not in self.requests
            self.requests.setdefault(name, header)
            return PENDING
        return [other for other in others if any(self.db.conflicts(each, other) for each in headers)]

    def write(self, call, earlier_results):
        self.interfere()
        name, ledger = call.arguments, self.ledger()
        seen, record = Positions("job", [*call.receipts, *earlier_results]), ledger.record_of(call)
        if record and self.conflicts.lacks_read(record, seen):
            self.events["held"] += 1
            return []

        steps = {each.step for each in relevant_requests(ledger, call, seen)}
        requested = {step: each for step, each in self.requests.items() if step in steps}
        positions = WritePositions.of(ledger, call, seen, requested, f"secret {self.attempt}")
        header, receipts = positions.choose("shop", name, PositionHeader())
        result = self.serve(name, header := PositionHeader.parse(str(header)))

        earlier = self.history.pop(name, None)
        known = earlier["known"] if record and not record.is_conflict else self.known
        entry = self.history[name] = {
            "name": name,
            "arguments": name,
            "called_in": self.attempt,
            "known": known,
        }
        label = Label(call.id, positions=positions.pin)
        if not result:
            lost = [each for each in self.db.changes if each[2] == "person" and each[1] > known[each[0]]]
            assert not [each for each in lost if each[0] in self.writes[name]], "an unseen change is lost"
            self.db.change(self.writes[name], header.writer)
            entry |= {"outcome": "done", "is_finished": True, "tool": {"name": "save", "reply": str(label)}}
            return receipts

        conflict, failure = PositionConflict(result), Failure(PENDING)
        if result != PENDING:
            to_read = reads_before_asking(conflict, 412, self.writes[name][0], "shop", header, seen)
            failure = Failure(STALE, 412, (), to_read if self.requests.pop(name, None) else ())
            self.approved.discard(name)
            self.named.update(result)
        tool = {"name": "save", "reply": str(replace(label, failure=failure))}
        entry |= {
            "outcome": "not_done",
            "approval_operation": name if name in self.requests else None,
            "tool": tool,
        }
        if result != PENDING:
            self.conflicts.note_positions(self.ledger().record_of(call), conflict, seen)
        return []

    def ledger(self):
        return ledger_of({"attempt": self.attempt, "history": list(self.history.values())})

    def open_calls(self):
        return [name for name in self.writes if not self.history.get(name, {}).get("is_finished")]

    def work(self, is_stored):
        self.attempt, self.conflicts = self.attempt + 1, Conflicts()
        if not is_stored:
            self.receipts, self.known, self.named = [], {}, set()
        self.read()

        for _ in range(3):
            for resource in sorted(self.named):
                if self.rng.random() < self.obedience:
                    self.read(resource)
            names, results = self.open_calls(), []
            self.replies += 1
            for at, name in enumerate(self.rng.sample(names, self.rng.randint(0, len(names)))):
                results += self.write(call_of(name, f"{self.replies}#{at}", receipts=self.receipts), results)
            self.receipts = self.receipts + results

    def run(self):
        for attempt in range(60):
            self.rate *= attempt < 6
            self.work(is_stored=attempt > 0 and self.rng.random() < self.storage)
            for name in self.writes:
                assert self.asked[name] <= 1 + self.allowed[name], f"{name} has asked once too often"
            if not self.open_calls():
                return self.events + Counter(again=sum(self.asked.values()) - len(self.asked))

            self.interfere(is_paused=attempt < 2)
            for name in self.open_calls():
                if name in self.requests and self.rng.random() < self.rate:
                    # An expired request is made again with the same positions.
                    self.approved.discard(name)
                    self.asked[name] += 1
                    self.allowed[name] += 1
                elif name in self.requests and self.rng.random() < 0.7:
                    self.approved.add(name)
        pytest.fail("the job does not end")


def test_no_unseen_change_is_lost_and_each_further_approval_has_a_cause():
    events = Counter()
    for seed in range(150):
        try:
            events += Job(seed).run()
        except AssertionError as error:
            raise AssertionError(f"seed {seed}") from error
    assert events["held"] > 10 and events["again"] > 10
