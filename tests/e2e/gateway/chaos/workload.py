"""Agents that compete for short leases, and retry each write with its key until it has finished."""

import random
import threading
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

import httpx

from approvals.rules.tenant import Run, Tenant
from harness import Api
from harness.api import HTTP

from .ledger import RESOURCES, SSH, VERSIONED

TTL_MS = 1000
# Longer than the lease, so that a paused replica outlasts it.
REQUEST_TIMEOUT_S = 2
THINK_TIME_S = 0.05
# In a soak test, the pace of the resources that are not under a fault, relative to the one that is.
BACKGROUND_PACE = 0.1
BLOCKED = {"outcome_unknown", "operation_in_progress"}
RETRYABLE = BLOCKED | {"out_of_scope", "no_leader", "busy", "overloaded", "shutting_down"}


@dataclass
class Write:
    """The parts of a write that every retry repeats."""

    key: str = field(default_factory=lambda: str(uuid.uuid4()))
    version: str | None = None


class Workload:
    """Two agents per resource. `urls` are the replicas that currently receive new requests."""

    def __init__(self, tenant: Tenant, urls: list[str], is_soak: bool) -> None:
        self.urls = urls
        self.focus: str | None = None
        self.acknowledged: set[str] = set()
        self.events: Counter[str] = Counter()
        # The latest fence of each resource that was granted, got a response other than a replay, and wrote.
        self.granted, self.answered, self.written = (dict.fromkeys(RESOURCES, 0) for _ in range(3))
        self.draining = False
        self._background_pace = BACKGROUND_PACE if is_soak else 0
        self._closed = threading.Event()
        self._pool = ThreadPoolExecutor(2 * len(RESOURCES))
        self._agents = [self._pool.submit(self._agent, Run(tenant).api, each) for each in 2 * RESOURCES]

    def finished(self) -> bool:
        """Return whether all agents have stopped, and raise the error of one that failed."""
        return len([agent.result() for agent in self._agents if agent.done()]) == len(self._agents)

    def close(self) -> None:
        self._closed.set()
        self._pool.shutdown()

    def _agent(self, run: Api, resource: str) -> None:
        request = {"write_set": [{"scope": resource, "mode": "exclusive"}], "ttl_ms": TTL_MS, "wait_ms": 5000}
        write = Write()
        while not self._closed.wait(THINK_TIME_S):
            if resource != self.focus and not self.draining and random.random() >= self._background_pace:
                continue
            acquired = run.send("POST", "/v1/leases", request)
            lease = acquired.json()
            if not acquired.is_success or lease["state"] != "held":
                continue
            self.granted[resource] = lease["fence"]
            try:
                has_finished = self._write(run, resource, write, lease["fence"])
            except httpx.TransportError:
                has_finished = False
            run.send("DELETE", f"/v1/leases/{lease['id']}")
            if has_finished and self.draining:
                return
            # Some finished writes are sent again, as if the gateway's response had been lost.
            if has_finished and random.random() < 0.8:
                write = Write()

    def _send(self, run: Api, resource: str, write: Write) -> httpx.Response:
        """Return the response to the write, or to the read of its version if that fails."""
        path = "/host/commands/append" if resource == SSH else f"/api/{resource}"
        url, headers = random.choice(self.urls) + path, run.headers | {"Idempotency-Key": write.key}
        if resource == VERSIONED and write.version is None:
            read = HTTP.get(url, headers=run.headers, timeout=REQUEST_TIMEOUT_S)
            if not read.is_success:
                return read
            write.version = read.headers["etag"]
        if write.version:
            headers["If-Match"] = write.version
        return HTTP.post(url, headers=headers, json={"key": write.key}, timeout=REQUEST_TIMEOUT_S)

    def _write(self, run: Api, resource: str, write: Write, fence: int) -> bool:
        response = self._send(run, resource, write)
        state, error = response.headers.get("ringfence-state"), response.headers.get("ringfence-error")
        is_replay = response.headers.get("idempotency-replayed") == "true"
        # With `answer_too_large`, only the state has the outcome. The checker decides whether it is true.
        assert response.is_success == (state == "succeeded") or error == "answer_too_large", response.text
        assert state or error in RETRYABLE, response.text
        if not is_replay:
            self.answered[resource] = fence
        if state == "succeeded":
            self.acknowledged.add(write.key)
            if is_replay:
                self.events["replayed"] += 1
            else:
                self.written[resource] = fence
        elif not state and error in BLOCKED:
            self.events["blocked"] += 1
        return state in ("succeeded", "failed")
