"""A seeded history of a bad run among other writers, and the disturbances of its undo."""

import random
import threading
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import takewhile

from harness.gateway import DROP, Received, Reply

from .oracle import BAD, State, Write, must_be_undone, replay, without_bad_run
from .site import Site
from .stores import Bucket, ConfigMaps, Send, Store, is_change

OBJECTS_PER_STORE = 4
OUTSIDER = "outsider"
WRITERS = (BAD, BAD, BAD, BAD, "ann", "bob", OUTSIDER, OUTSIDER)


@dataclass
class Object:
    """Each object has its own generator, so that the order of an undo's writes does not alter its choices."""

    store: Store
    name: str
    choices: random.Random = field(repr=False)
    writes: list[Write] = field(default_factory=list)
    during_undo: list[Write] = field(default_factory=list)
    # The number of an undo's writes that the server accepted.
    effects: int = 0

    @property
    def may_be_held(self) -> bool:
        """Whether this is a file that the bad run has created, perhaps from content that it has removed."""
        earlier = list(takewhile(lambda write: write.writer != BAD, self.writes))
        return isinstance(self.store, Bucket) and replay(earlier) is None

    def read(self) -> State:
        if isinstance(self.store, ConfigMaps):
            data: State = self.store.data(self.name)
            return data
        value = self.store.read(self.name)
        return None if value is None else {"value": value}

    def write(self, writer: str, send: Send, may_delete: bool) -> Write:
        exists, value = self.read() is not None, f"{writer}-{self.choices.getrandbits(48):x}"
        if exists and may_delete and self.choices.random() < 0.25:
            self.store.write(send, self.name, None)
            return Write(writer, None)
        if isinstance(self.store, ConfigMaps):
            data = {self.choices.choice("abc"): value}
            self.store.merge(send, self.name, **data)
            return Write(writer, data, is_patch=exists)
        self.store.write(send, self.name, value)
        return Write(writer, {"value": value})

    def write_from_outside(self) -> None:
        # Creating and deleting an object without the gateway leaves nothing by which to notice it.
        through_gateway = [write for write in self.writes if write.writer != OUTSIDER]
        may_delete = not through_gateway or through_gateway[-1].state is not None
        self.writes.append(self.write(OUTSIDER, self.store.direct, may_delete))

    def disturb(self) -> None:
        self.during_undo.append(self.write(OUTSIDER, self.store.direct, may_delete=False))


class History:
    """The first object of each store is written once by the bad run, and is then left alone."""

    def __init__(self, site: Site, stores: Sequence[Store], seed: int) -> None:
        self._site, self._stores, self._choices = site, stores, random.Random(seed)
        self.objects = [
            Object(store, f"{store.upstream}-object-{index}", random.Random(self._choices.random()))
            for store in stores
            for index in range(OBJECTS_PER_STORE)
        ]
        self.quiet = self.objects[::OBJECTS_PER_STORE]
        self._busy = [each for each in self.objects if each not in self.quiet]
        self._lock = threading.Lock()
        self._writes_until_kill = 0
        self._last_write_lands = self._choices.random() < 0.5
        self._overtaken = self._choices.sample(self._busy, 2)

    def write(self) -> str:
        """Return the ID of the bad run."""
        for each in self.objects:
            if each in self.quiet or self._choices.random() < 0.7:
                each.write_from_outside()
        steps = [(BAD, each) for each in self.quiet]
        for each in self._busy:
            steps += [(self._choices.choice(WRITERS), each) for _ in range(self._choices.randint(1, 4))]
        self._choices.shuffle(steps)

        with self._site.run(BAD) as bad, self._site.run("ann") as ann, self._site.run("bob") as bob:
            runs = {BAD: bad, "ann": ann, "bob": bob}
            for writer, each in steps:
                if writer == OUTSIDER:
                    each.write_from_outside()
                else:
                    send = runs[writer].editing(each.store, each.name)
                    each.writes.append(each.write(writer, send, may_delete=True))
        return str(bad.id)

    def interrupt_undo(self, run: str) -> None:
        """Kill the gateway at one of the undo's writes, change some objects, and restart the gateway."""
        histories = [it.writes for it in self.objects if must_be_undone(it.writes) and not it.may_be_held]
        due = sum(replay(writes) != without_bad_run(writes) for writes in histories)
        self._writes_until_kill = self._choices.randint(1, due)
        for store in self._stores:
            store.relay.default = partial(self._relay, store)

        undo = self._site.start_undo(run, "--apply")
        code = undo.wait(180)
        with self._lock:
            assert code != 0 and self._writes_until_kill == 0, undo.stdout + undo.stderr
            for each in self._choices.sample(self._busy, 2):
                each.disturb()
        self._site.gateway.start()

    def _relay(self, store: Store, request: Received) -> Reply:
        if not is_change(request):
            return store.relay.forward(request)
        [target] = (it for it in self.objects if it.name.encode() in request.path.encode() + request.body)
        with self._lock:
            if self._writes_until_kill:
                self._writes_until_kill -= 1
                if not self._writes_until_kill:
                    self._site.gateway.kill()
                    if not self._last_write_lands:
                        return DROP
            if target in self._overtaken and not target.during_undo:
                target.disturb()
            found, reply = target.read(), store.relay.forward(request)
            only_returns_fields = isinstance(store, ConfigMaps) and target.read() == found
            if not only_returns_fields:
                target.effects += reply.status in range(200, 300) and b"ng refs/" not in reply.body
            return reply
