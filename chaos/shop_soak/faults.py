"""The processes that can fail, and the choice of their kills, freezes and crashes."""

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

from harness import Api

from . import database
from .journal import Journal
from .nodes import Nodes
from .settings import TTL_S, Settings

FORKS = multiprocessing.get_context("forkserver")
FORKS.set_forkserver_preload([f"{__package__}.preload"])

# A worker loses its lease in a freeze.
FREEZE_S = TTL_S + 2
FAULTS = [
    *itertools.product(["kill"], ["worker", "worker", "worker", "shop", "orchestrator", "node"]),
    *itertools.product(["freeze"], ["worker", "worker", "shop", "orchestrator", "node"]),
    ("crash", "database"),
]
# The event that each fault waits for, and for how many seconds. Most wait for a write.
MOMENTS = {"orchestrator": ("assigned", 4), "database": ("deliberating", 10)}
AT_WRITE = "writing", 4
# `ringfence freeze` stops all agents after this many faults, for longer than a lease lasts without a renewal.
FAULTS_PER_STOP = 8
STOP_S = TTL_S + 2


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


class Injector:
    """Causes each fault while its victim is at work. Without `nodes`, it skips the turns of the cluster."""

    def __init__(
        self, settings: Settings, programs: list[Program], nodes: Nodes | None, admin: Api | None
    ) -> None:
        self._settings, self._programs, self._nodes, self._admin = settings, programs, nodes, admin
        self._journal = Journal(settings.directory)
        self._thaws: list[threading.Timer] = []

    def run(self, until: float) -> None:
        """Cause faults until a time. Return once every program and node runs again."""
        random = Random(f"{self._settings.seed} faults")
        try:
            for count, (fault, role) in enumerate(itertools.cycle(random.sample(FAULTS, len(FAULTS))), 1):
                time.sleep(random.uniform(1, 3))
                if time.time() > until:
                    break
                self._cause(fault, role, random.uniform(0, 0.1))
                if self._admin and count % FAULTS_PER_STOP == 0:
                    self._stop_agents(self._admin)
                    until += STOP_S
        finally:
            self._wait_until_whole()

    def _wait_until_whole(self) -> None:
        for timer in self._thaws:
            timer.join()
        if self._nodes:
            self._nodes.wait_until_whole()

    def _stop_agents(self, admin: Api) -> None:
        """Freeze the tenant, and kill a worker meanwhile, so that its job is taken over during the freeze."""
        # A paused shop could commit a write long after it has admitted it.
        self._wait_until_whole()
        group, requested_at = self._wait_for(*AT_WRITE), time.time()
        admin.call("POST", "/v1/freeze", {"frozen": True, "reason": "soak"})
        since = time.time()
        try:
            self._disturb_program("kill", "worker", group)
            time.sleep(STOP_S)
            self._journal.add("stop", requested_at=requested_at, since=since)
        finally:
            admin.call("POST", "/v1/freeze", {"frozen": False, "reason": "soak"})

    def _cause(self, fault: str, role: str, delay_s: float) -> None:
        if role == "node":
            return self._disturb_node(fault, delay_s)

        # Without ringfence, no write waits for an approver.
        has_moment = role in MOMENTS and (self._settings.is_guarded or role != "database")
        group = self._wait_for(*(MOMENTS[role] if has_moment else AT_WRITE))
        time.sleep(delay_s)
        if role == "database":
            database.crash(self._settings.dsn)
            self._journal.add("fault", fault=fault, role=role)
        else:
            self._disturb_program(fault, role, group)

    def _wait_for(self, kind: str, timeout_s: float) -> int | None:
        """Return the process group of the next such event."""
        list(self._journal.news())
        deadline = time.time() + timeout_s
        while time.time() < deadline:
            time.sleep(0.02)
            if found := [event for event in self._journal.news() if event["kind"] == kind]:
                return int(found[-1]["group"])
        return None

    def _disturb_node(self, fault: str, delay_s: float) -> None:
        if not self._nodes:
            return
        node, is_leader = self._nodes.choose()
        self._wait_for(*AT_WRITE)
        time.sleep(delay_s)

        self._journal.add("fault", fault=fault, role="node", is_leader=is_leader)
        if fault == "kill":
            self._nodes.kill(node)
        else:
            self._nodes.freeze(node, FREEZE_S)

    def _disturb_program(self, fault: str, role: str, group: int | None) -> None:
        victims = [each for each in self._programs if each.name.startswith(role) and not each.is_frozen]
        if not victims:
            return

        victim = next((each for each in victims if each.process.pid == group), victims[0])
        self._journal.add("fault", fault=fault, role=role)
        if fault == "kill":
            victim.kill()
            victim.start()
        else:
            victim.freeze()
            self._thaws.append(threading.Timer(FREEZE_S, victim.thaw))
            self._thaws[-1].start()
