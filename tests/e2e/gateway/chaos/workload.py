"""Agents that compete for short leases, and retry each write with its key until it has finished."""

import random
import threading
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import httpx

from approvals.tenant import Run, Tenant
from harness import Api
from harness.api import HTTP

from .ledger import RESOURCES

TTL_MS = 1000
# Longer than the lease, so that a paused replica outlasts it.
REQUEST_TIMEOUT_S = 2
THINK_TIME_S = 0.05
BLOCKED = {"outcome_unknown", "operation_in_progress"}
RETRYABLE = BLOCKED | {"out_of_scope", "no_leader", "busy", "overloaded", "shutting_down"}


class Workload:
    """Two agents per resource. `urls` are the replicas that currently receive new requests."""

    def __init__(self, tenant: Tenant, urls: list[str]) -> None:
        self.urls = urls
        self.acknowledged: set[str] = set()
        self.events: Counter[str] = Counter()
        # The latest fence of each resource that was granted, got a response, and wrote.
        self.granted, self.answered, self.written = (dict.fromkeys(RESOURCES, 0) for _ in range(3))
        self.draining = False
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
        key = str(uuid.uuid4())
        while not self._closed.wait(THINK_TIME_S):
            acquired = run.send("POST", "/v1/leases", request)
            lease = acquired.json()
            if not acquired.is_success or lease["state"] != "held":
                continue
            self.granted[resource] = lease["fence"]
            has_finished = self._write(run, resource, key, lease["fence"])
            run.send("DELETE", f"/v1/leases/{lease['id']}")
            if has_finished and self.draining:
                return
            # Some finished writes are sent again, as if the gateway's response had been lost.
            if has_finished and random.random() < 0.8:
                key = str(uuid.uuid4())

    def _write(self, run: Api, resource: str, key: str, fence: int) -> bool:
        url, headers = f"{random.choice(self.urls)}/api/{resource}", run.headers | {"Idempotency-Key": key}
        try:
            response = HTTP.post(url, headers=headers, json={"key": key}, timeout=REQUEST_TIMEOUT_S)
        except httpx.TransportError:
            return False
        self.answered[resource] = fence
        state, error = response.headers.get("ringfence-state"), response.headers.get("ringfence-error")
        assert response.is_success == (state == "succeeded"), response.text
        assert state or error in RETRYABLE, response.text
        if response.is_success:
            self.acknowledged.add(key)
            if response.headers["idempotency-replayed"] == "true":
                self.events["replayed"] += 1
            else:
                self.written[resource] = fence
        elif not state and error in BLOCKED:
            self.events["blocked"] += 1
        return state in ("succeeded", "failed")
