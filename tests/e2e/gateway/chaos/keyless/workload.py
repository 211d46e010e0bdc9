"""Ordinary clients, which send the same request again after an error, as `curl --retry-all-errors` does.

A response that is lost after the gateway wrote it looks delivered, so a retry would then be a new write.
These clients therefore have no timeout of their own, and disconnect only when the scenario says so.
"""

import http.client
import json
import random
import socket
import threading
import time
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import httpx

from approvals.rules.tenant import Run, Tenant

from .checker import COUNTER, JOURNAL, TICKETS, Outcome

SOAK_AGENTS = {TICKETS: 3, JOURNAL: 3, COUNTER: 20}
# On a busy machine, more agents would overload the proxies until every write times out.
AGENTS = {TICKETS: 2, JOURNAL: 2, COUNTER: 3}
# The mean time between two writes to the resource that is under a fault, by any of its agents.
INTERVAL_S = 0.1
# In a soak test, the pace of the other resources, relative to that one.
BACKGROUND_PACE = 0.1
MAX_ERROR_RESPONSES = 4
RETRY_DELAY_S = 0.1
# The gateway still sends a younger request whose client has left.
MIN_ABANDONED_AGE_S = 1.3
EXPECTED_ERRORS = {"stale_version", "outcome_unknown"}


class Workload:
    """`urls` are the replicas that currently receive new requests."""

    def __init__(self, tenant: Tenant, urls: list[str], is_soak: bool) -> None:
        self.urls = urls
        self.focus: str | None = None
        self.outcomes: dict[str, Outcome] = {}
        self.events: Counter[str] = Counter()
        # The time at which the client began the latest successful write of each resource.
        self.written = dict.fromkeys(AGENTS, 0.0)
        self.draining = threading.Event()
        self._closed = False
        self._counts = Counter(SOAK_AGENTS if is_soak else AGENTS)
        self._background_pace = BACKGROUND_PACE if is_soak else 0
        self._connections: dict[str, tuple[socket.socket, float]] = {}
        self._tokens = [(Run(tenant).api.token, each) for each in self._counts.elements()]
        self._pool = ThreadPoolExecutor(len(self._tokens))
        self._agents = [self._pool.submit(self._agent, agent) for agent in range(len(self._tokens))]

    def finished(self) -> bool:
        """Return whether all agents have stopped, and raise the error of one that failed."""
        return len([agent.result() for agent in self._agents if agent.done()]) == len(self._agents)

    def close(self) -> None:
        self._closed = True
        self.draining.set()
        for connection, _ in list(self._connections.values()):
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)
        self._pool.shutdown()

    def disconnect(self, write: str, how: int) -> None:
        """End the current request of a write, as a timeout would. Its client then retries."""
        if current := self._connections.get(write):
            connection, opened = current
            time.sleep(max(0, opened + MIN_ABANDONED_AGE_S - time.monotonic()))
            with suppress(OSError):
                connection.shutdown(how)
                self.events["client disconnected"] += 1

    def _agent(self, agent: int) -> None:
        resource = self._tokens[agent][1]
        while not self.draining.wait(random.uniform(0, 2 * INTERVAL_S * self._counts[resource])):
            if resource != self.focus and random.random() >= self._background_pace:
                continue
            write, value, began = uuid.uuid4().hex, 0, time.monotonic()
            if resource == COUNTER:
                read = self._request(agent, "GET", uuid.uuid4().hex)
                if read is None or not read.is_success:
                    continue
                value = read.json() + 1
            outcome = self.outcomes[write] = self._write(agent, write, value)
            self.events[f"{resource} {'stale' if outcome == 'rejected' else outcome}"] += 1
            if outcome == "succeeded":
                self.written[resource] = max(self.written[resource], began)

    def _write(self, agent: int, write: str, value: int) -> Outcome:
        resource, body = self._tokens[agent][1], {"write": write, "agent": agent, "value": value}
        errors, is_first = 0, True
        while errors < MAX_ERROR_RESPONSES and not self._closed:
            response = self._request(agent, "PUT" if resource == COUNTER else "POST", write, body)
            if response is not None:
                if response.is_success:
                    assert response.json() == body, "the response belongs to another write"
                    self.events[f"{resource} replayed"] += (
                        response.headers.get("idempotency-replayed") == "true"
                    )
                    return "succeeded"
                error = response.headers.get("ringfence-error")
                assert response.is_server_error or error in EXPECTED_ERRORS, response.text
                if response.status_code == httpx.codes.PRECONDITION_FAILED:
                    self.events["outside change reported"] += "outside ringfence" in response.text
                    # An earlier request may have taken effect before another run's write made this one stale.
                    return "rejected" if is_first else "unknown"
                errors += 1
            is_first = False
            time.sleep(RETRY_DELAY_S)
        return "unknown"

    def _request(self, agent: int, method: str, write: str, body: object = None) -> httpx.Response | None:
        """Return None if the connection fails. The query lets the proxies see whose message they hold."""
        (token, resource), url = self._tokens[agent], httpx.URL(random.choice(self.urls))
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        content = json.dumps(body).encode() if body else None
        with closing(http.client.HTTPConnection(url.host, url.port)) as connection:
            try:
                connection.request(method, f"/api/{resource}?write={write}", content, headers)
                self._connections[write] = connection.sock, time.monotonic()
                response = connection.getresponse()
                return httpx.Response(response.status, headers=response.getheaders(), content=response.read())
            except (OSError, http.client.HTTPException):
                return None
            finally:
                self._connections.pop(write, None)
