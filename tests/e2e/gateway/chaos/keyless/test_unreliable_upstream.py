"""An upstream that replaces 5% of its responses with 500, 503 or silence needs no operator."""

import random
import threading
import time
from collections import Counter
from itertools import groupby

import pytest

from approvals.rules.tenant import Run
from harness.api import HTTP
from harness.gateway import Reply

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

RUNS, WRITES_PER_RUN, RESOURCES = 10, 100, 5
WRITES = {(run, number) for run in range(RUNS) for number in range(WRITES_PER_RUN)}
MAX_REQUESTS = 5
CONFIG = """
    [upstreams.api]
    mode = "transparent"
    url = "%s"
    timeout_ms = 1000
    settle_ms = 500
    routes = [
      { method = "PUT", path = "/{name}", resource = "api/{name}", action = "replace", repeatable = true },
      { method = "POST", path = "/{name}", resource = "api/{name}", action = "create", creates = true },
    ]
"""


class UnreliableStore:
    """Fails one request in each 20. Each kind of failure occurs both with and without the effect."""

    def __init__(self):
        self.history, self.faults, self.closed = [], Counter(), threading.Event()
        self._plan, self._lock = self._failures(), threading.Lock()

    def _failures(self):
        while True:
            for failure in [(status, applies) for status in (500, 503, None) for applies in (True, False)]:
                yield from random.sample([failure, *[(201, True)] * 19], 20)

    def respond(self, request):
        with self._lock:
            status, applies = next(self._plan)
            if applies:
                fence = int(request.headers.get("ringfence-fence", 0))
                self.history.append((request.path, fence, tuple(request.json())))
            if status != 201:
                self.faults[status, applies] += 1
        return Reply(status, request.body, after=None if status else self.closed)

    @property
    def applied(self):
        return Counter(write for _, _, write in self.history)


@pytest.fixture
def store(upstream, cleanup):
    store = UnreliableStore()
    upstream.default = store.respond
    cleanup.callback(store.closed.set)
    return store


@pytest.fixture
def write_all(store, upstream, make_gateway, tenant, background):
    """Send every write without a key, retry it after a 5xx, and return its last response."""
    urls = [f"{make_gateway(CONFIG % upstream.url).url}/api" for _ in range(2)]

    def write(method, headers, body):
        for _ in range(MAX_REQUESTS):
            url = f"{random.choice(urls)}/{body[0] % RESOURCES}"
            response = HTTP.request(method, url, headers=headers, json=body, timeout=None)
            if not response.is_server_error:
                break
        return response

    def send(method):
        def agent(run):
            headers = Run(tenant).api.headers
            return {(run, n): write(method, headers, (run, n)) for n in range(WRITES_PER_RUN)}

        started = time.monotonic()
        responses = {key: each for own in background.map(agent, range(RUNS)) for key, each in own.items()}
        statuses = Counter(response.status_code for response in responses.values())
        print(f"{time.monotonic() - started:.0f} s, {len(upstream.requests)} upstream requests, {statuses=}")
        print(f"{store.faults.total()} faults, {store.applied.total()} effects")
        assert len(store.faults) == 6 and store.faults.total() >= len(WRITES) // 20
        return responses

    return send


def test_1000_repeatable_writes_all_succeed_in_order(write_all, store):
    responses = write_all("PUT")
    assert {write: each.text for write, each in responses.items() if not each.is_success} == {}
    assert store.applied.keys() == WRITES
    for resource in range(RESOURCES):
        fences = [fence for path, fence, _ in store.history if path == f"/{resource}"]
        assert fences and fences == sorted(fences)
    for run in range(RUNS):
        numbers = (number for _, _, (writer, number) in store.history if writer == run)
        assert [number for number, _ in groupby(numbers)] == list(range(WRITES_PER_RUN))


def test_none_of_1000_creates_happens_twice(write_all, store):
    responses = write_all("POST")
    assert [write for write, count in store.applied.items() if count > 1] == []
    succeeded = {write for write, response in responses.items() if response.is_success}
    assert succeeded <= store.applied.keys()
    # Each fault leaves one create unknown, and affects no other.
    assert len(succeeded) == len(WRITES) - store.faults.total()
    assert {responses[write].headers["ringfence-state"] for write in WRITES - succeeded} == {"unknown"}
