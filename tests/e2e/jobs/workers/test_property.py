"""However a job's attempts differ and fail, the service has each of its effects once."""

import itertools
from collections import Counter
from contextlib import suppress
from functools import partial
from random import Random

import pytest
import ringfence

from .driver import Crash
from .faults import FAULTS, Network

PEOPLE = ("ann", "bob", "cem", "dan")
FAULTY_ATTEMPTS = 3
# The errors that a worker which has not crashed can get. Any other fails the test.
EXPECTED = (Crash, ringfence.OutcomeUnknown)


class Worker:
    """One attempt. It reserves, comments for some people in any order and wording, and then ships."""

    def __init__(self, order, lease, random):
        self.order, self.lease, self.random = order, lease, random
        self.people = random.sample(PEOPLE, random.randint(1, len(PEOPLE)))
        self.ids, self.may_resend = {}, True

    def work(self, may_fail):
        self.do("reserve")
        if self.random.random() < 0.3:
            self.do("release")
            self.do("reserve")
        try:
            for person in self.people:
                self.do(person)
                if may_fail and self.random.random() < 0.15:
                    raise Crash
        except EXPECTED:
            self.do("release")
            raise
        self.do("ship")

    def do(self, effect):
        self.ids[effect] = self.write(effect)

    def worded(self, effect):
        """Return the path and the text of a request."""
        path = (
            f"{'comment' if effect in PEOPLE else 'stock'}?reason={self.random.choice(['late', 'delayed'])}"
        )
        return path, f"{effect} {self.random.choice(['now', 'today'])}"

    def perhaps_twice(self, call):
        if self.random.random() < 0.5 and self.may_resend:
            with suppress(ringfence.OutcomeUnknown):
                return call()
        return call()


class Steps(Worker):
    def write(self, effect):
        def send(effect):
            return self.perhaps_twice(lambda: self.order.write(self.lease, *self.worded(effect)))

        undoes = "reserve" if effect == "release" else None
        return self.perhaps_twice(lambda: self.lease.step(effect, send, effect, undoes=undoes))


class Resuming(Worker):
    def work(self, may_fail):
        self.done = {}
        for write in self.lease.resume().writes:
            assert write.outcome in ("done", "not_done")
            if write.outcome == "done":
                self.note(write.name, write.response)
        super().work(may_fail)

    def note(self, effect, response):
        self.done[effect] = response and response.raise_for_status().json()["id"]
        self.done.pop({"reserve": "release", "release": "reserve"}.get(effect), None)

    def write(self, effect):
        if effect not in self.done:
            send = partial(self.order.send, self.lease, *self.worded(effect), name=effect)
            self.note(effect, self.perhaps_twice(send))
        return self.done[effect]


def violations(rows, people):
    """Compare the service's rows with what the finishing attempt meant to do."""
    effects = [text.split()[1] for text in rows.values()]
    found = {"skipped" for each in (*people, "ship") if each not in effects}
    found |= {"repeated" for each in (*PEOPLE, "ship") if effects.count(each) > 1}
    reserved = 0
    for effect in [*effects, "end"]:
        reserved += {"reserve": 1, "release": -1}.get(effect, 0)
        if reserved not in ((1,) if effect in ("ship", "end") else (0, 1)):
            found.add("wrong reservation")
    return found


@pytest.fixture
def run_job(has, new_order, relay, shop):
    to_cluster = relay.default

    def run(style, seed, faults=None):
        """Return the violations and the faults of one job. `faults` has those of its first attempts."""
        random, network = Random(seed), Network(Random(f"network {seed}"))
        order = new_order(shop)
        relay.default, shop.front.default = (partial(network.carry, to) for to in (to_cluster, shop.forward))
        kinds = itertools.cycle(FAULTS[seed % len(FAULTS) :] + FAULTS)
        faults = faults or [
            {point: next(kinds) for point in range(60) if random.random() < 0.12}
            for _ in range(FAULTY_ATTEMPTS)
        ]

        for attempt, planned in enumerate([*faults, {}], 1):
            network.start_attempt(planned)
            try:
                with order.take(url=relay.url, attempt=attempt) as lease:
                    worker = style(order, lease, random)
                    worker.may_resend = style is Steps or has("resumed keys")
                    worker.work(may_fail=attempt <= len(faults))
                break
            except ringfence.AssignmentFinished:
                break
            except Exception as error:
                if not (network.has_crashed or isinstance(error, EXPECTED)):
                    error.add_note(f"seed {seed}, faults {faults}")
                    raise

        network.deliver_delayed(1)
        if order.job["state"] != "finished":
            return {"unfinished"}, network.injected
        rows = order.rows
        assert all(rows[number].split()[1] == effect for effect, number in worker.ids.items()), seed
        return violations(rows, worker.people), network.injected

    return run


@pytest.mark.matrix_except("python-guard-*-Steps", "typescript-guard-*-Steps", "rust-guard-*-Steps")
@pytest.mark.parametrize("style", [Steps, Resuming])
@pytest.mark.parametrize("seeds", [range(2, 4), pytest.param(range(4, 62), marks=pytest.mark.long)], ids=str)
def test_job_finishes_with_each_effect_once(run_job, style, seeds):
    injected = Counter()
    for seed in seeds:
        found, faults = run_job(style, seed)
        assert not found, f"seed {seed}"
        injected += faults
    assert len(injected) >= min(len(seeds), len(FAULTS))


@pytest.mark.long
@pytest.mark.parametrize("style", [Steps, Resuming])
@pytest.mark.parametrize("fault", FAULTS)
def test_fault_at_every_point(run_job, style, fault):
    for point in itertools.count():
        found, injected = run_job(style, 0, [{point: fault}])
        assert not found, f"point {point}"
        if not injected:
            break
    assert point > 10


@pytest.mark.parametrize(
    ("effects", "found"),
    [
        ("reserve ann ship", set()),
        ("reserve ship", {"skipped"}),
        ("reserve ann ann ship", {"repeated"}),
        ("reserve release ann ship", {"wrong reservation"}),
    ],
)
def test_check_finds_each_violation(effects, found):
    assert violations(dict(enumerate(f"stock {each}" for each in effects.split())), ["ann"]) == found
