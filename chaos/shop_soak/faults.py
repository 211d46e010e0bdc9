"""The processes that can fail, and the choice of their kills and freezes."""

import importlib
import itertools
import multiprocessing
import os
import signal
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from random import Random

from .journal import Journal
from .settings import TTL_S, Settings

FORKS = multiprocessing.get_context("forkserver")
FORKS.set_forkserver_preload([f"{__package__}.preload"])

# A worker loses its lease in a freeze.
FREEZE_S = TTL_S + 2
FAULTS = [
    *itertools.product(["kill"], ["worker", "worker", "worker", "shop", "orchestrator"]),
    *itertools.product(["freeze"], ["worker", "worker", "shop", "orchestrator"]),
]


def _enter(function: str, name: str, settings: Settings, env: Mapping[str, str]) -> None:
    os.setsid()
    os.environ.update(env)
    with (settings.directory / f"{name}.log").open("ab") as log:
        for descriptor in (1, 2):
            os.dup2(log.fileno(), descriptor)
    module, _, attribute = function.partition(".")
    getattr(importlib.import_module(f"{__package__}.{module}"), attribute)(settings)


class Program:
    """A process group that runs a function of this package, such as `worker.serve`."""

    def __init__(self, name: str, function: str, settings: Settings, env: Mapping[str, str]) -> None:
        self.name, self._arguments = name, (function, name, settings, env)
        self.is_frozen = False
        self.start()

    def start(self) -> None:
        self.process = FORKS.Process(target=_enter, args=self._arguments)
        self.process.start()

    def _send(self, number: signal.Signals) -> None:
        assert self.process.pid
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, number)

    def freeze(self) -> None:
        self.is_frozen = True
        self._send(signal.SIGSTOP)

    def thaw(self) -> None:
        self._send(signal.SIGCONT)
        self.is_frozen = False

    def kill(self) -> None:
        # The group does not exist until the process has started to run.
        self.process.kill()
        self._send(signal.SIGKILL)
        self.process.join()


def inject(settings: Settings, programs: list[Program], until: float) -> None:
    """Cause faults until a time, each while its victim is at work. Return once every program runs again."""
    journal, random = Journal(settings.directory), Random(f"{settings.seed} faults")
    thaws: list[threading.Timer] = []

    def wait_for(kind: str) -> int | None:
        """Return the process group of the next such event."""
        list(journal.news())
        deadline = time.time() + 4
        while time.time() < deadline:
            time.sleep(0.02)
            if found := [event for event in journal.news() if event["kind"] == kind]:
                return int(found[-1]["group"])
        return None

    for fault, role in itertools.cycle(random.sample(FAULTS, len(FAULTS))):
        time.sleep(random.uniform(1, 3))
        if time.time() > until:
            break
        group = wait_for("assigned" if role == "orchestrator" else "writing")
        time.sleep(random.uniform(0, 0.1))
        victims = [each for each in programs if each.name.startswith(role) and not each.is_frozen]
        if not victims:
            continue

        victim = next((each for each in victims if each.process.pid == group), victims[0])
        journal.add("fault", fault=fault, role=role)
        if fault == "kill":
            victim.kill()
            victim.start()
        else:
            victim.freeze()
            thaws.append(threading.Timer(FREEZE_S, victim.thaw))
            thaws[-1].start()

    for timer in thaws:
        timer.join()
