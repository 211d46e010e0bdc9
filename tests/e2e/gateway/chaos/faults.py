"""The faults that the runs with and without keys share. Each strikes while one message is held."""

import os
import signal
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Protocol

from approvals.rules.tenant import Tenant
from harness import wait_until
from harness.gateway import Gateway

from .network import Breakpoint, Network

# When the upstream applies a write whose response is unfinished.
APPLIED = ("first", "later", "never")
# On a busy machine, a timeout can come first and give a fault another effect than the intended one.
MAX_INJECTIONS = 5

# A method of `Faults`, its point or one of APPLIED, and a resource.
Injection = tuple[Callable[[str, str], None], str, str]


class Load(Protocol):
    urls: list[str]
    focus: str | None


class Faults(ABC):
    resources: Sequence[str]
    tenant: Tenant
    network: Network
    replicas: list[Gateway]
    workload: Load

    @property
    @abstractmethod
    def events(self) -> Counter[str]:
        """The number of times that each situation has occurred."""

    def provoke(self, causes: Mapping[str, Injection]) -> None:
        """Inject each fault, and again until its event has occurred."""
        for event, (fault, point, resource) in causes.items():
            for _ in range(MAX_INJECTIONS):
                print(fault.__name__, point, resource)
                fault(point, resource)
                if self.events[event]:
                    break

    def kill(self, point: str, resource: str) -> None:
        with self.held(point, resource) as replica, self._without(replica):
            replica.kill()
            self._await_successor(resource)
            replica.start()

    def pause(self, point: str, resource: str) -> None:
        with self.held(point, resource) as replica, self._without(replica):
            self._await_free_client(resource)
            os.kill(replica.process.pid, signal.SIGSTOP)
            self._await_successor(resource)
            os.kill(replica.process.pid, signal.SIGCONT)

    def drop(self, point: str, resource: str) -> None:
        with self.held(point, resource, drops=True):
            pass

    def change_leader(self, point: str, resource: str) -> None:
        """Transfer leadership for every other resource, and crash the leader for the rest."""
        cluster = self.tenant.cluster
        with self.held(point, resource):
            old = cluster.leader()
            if self.resources.index(resource) % 2:
                transfer = ("cluster", "leader", next(node.id for node in cluster.nodes if node is not old))
                wait_until("leadership moves", lambda: cluster.cli(*transfer, check=False).returncode == 0)
            else:
                old.kill()
        if not old.running:
            old.start().wait_ready()

    @contextmanager
    def held(self, point: str, resource: str, drops: bool = False) -> Iterator[Gateway]:
        """Hold one message during the block, then wait until the resource is writable again."""
        self.workload.focus = resource
        stop = self.network.breakpoint = Breakpoint(point, resource, drops)
        try:
            self._run_until(f"{resource} is at `{point}`", lambda: stop.replica is not None)
            assert stop.replica is not None
            yield self.replicas[stop.replica]
        finally:
            stop.released.set()
        self.await_write(resource)

    @contextmanager
    def _without(self, replica: Gateway) -> Iterator[None]:
        self.workload.urls = [each.url for each in self.replicas if each is not replica]
        yield
        self.workload.urls = [each.url for each in self.replicas]

    def _await_free_client(self, resource: str) -> None:  # noqa: B027
        """Wait until a client is certain to go on at the other replica. Clients with a timeout always do."""

    @abstractmethod
    def await_write(self, resource: str) -> None:
        """Wait until a new write to the resource has succeeded."""

    @abstractmethod
    def _await_successor(self, resource: str) -> None:
        """Wait until other writes have had the chance to overtake the one that is held."""

    @abstractmethod
    def _run_until(self, description: str, condition: Callable[[], bool]) -> None:
        """Wait for a condition, and raise the error of an agent that failed."""
