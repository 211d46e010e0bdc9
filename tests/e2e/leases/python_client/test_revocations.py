"""The stream of revocations that a client's jobs share."""

import json
import threading
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from queue import SimpleQueue

import pytest
import ringfence

from harness import wait_until
from harness.gateway import Received, Reply

from .support import SCOPE, Relay

PATH = "/v1/revocations"
# Neither a renewal nor the reconnect of a silent stream comes this soon.
DEADLINE_S = 30


class Worker:
    """A client whose streams carry only what the test sends, like those of a node that has restarted."""

    def __init__(self, client: ringfence.Client, relay: Relay, jobs: ExitStack) -> None:
        self.streams: list[SimpleQueue[bytes | None]] = []
        self._client, self._jobs = client, jobs
        relay.before = self.serve

    def serve(self, request: Received) -> Reply | None:
        if request.path != PATH:
            return None
        messages: SimpleQueue[bytes | None] = SimpleQueue()
        self.streams.append(messages)
        # The first message accepts the stream.
        messages.put(messages.get())
        return Reply(headers={"Content-Type": "text/event-stream"}, chunks=iter(messages.get, None))

    def take(self, scope: str | None = None) -> ringfence.Lease:
        scope = scope or f"item/{uuid.uuid4()}"
        self._jobs.enter_context(suppress(ringfence.LeaseLost))
        return self._jobs.enter_context(self._client.take(self._client.assign_job(scope, scope), ttl=600))

    def publish(self, *leases: str, stream: int = 0) -> None:
        wait_until("the worker requests a stream", lambda: self.streams[stream:])
        events = [{"lease": lease, "reason": "revoked"} for lease in leases]
        self.streams[stream].put(f"data: {json.dumps(events)}\n\n".encode())


@pytest.fixture
def worker(connect: Callable[..., ringfence.Client], relay: Relay) -> Iterator[Worker]:
    with ExitStack() as jobs:
        worker = Worker(connect(url=relay.url), relay, jobs)
        yield worker
    for stream in worker.streams:
        stream.put(None)


def token_of(request: Received) -> str:
    return request.headers["Authorization"].removeprefix("Bearer ")


def test_jobs_share_a_stream_that_ends_with_the_last(worker, relay, tenant):
    earlier_threads = set(threading.enumerate())
    for job in [worker.take(), worker.take()]:
        job.check()
        worker.publish(job.id)
        assert job.lost.wait(DEADLINE_S) and job.reason == "revoked"

    assert [token_of(request) for request in relay.to(PATH)] == [tenant.orchestrator.token]
    wait_until(
        "the stream is closed",
        lambda: all(
            each.name != "ringfence-revocations" for each in set(threading.enumerate()) - earlier_threads
        ),
    )


def test_job_uses_its_own_credential_if_the_clients_is_rejected(worker, relay, tenant):
    def serve(request: Received) -> Reply | None:
        if request.path == PATH and token_of(request) == tenant.orchestrator.token:
            return Reply(401, {"status": 401, "error": "credential_revoked", "category": "authentication"})
        return worker.serve(request)

    relay.before = serve
    job = worker.take()
    worker.publish(job.id)
    assert job.lost.wait(DEADLINE_S) and job.reason == "revoked"
    assert len(relay.to(PATH)) == 2


def test_revocation_from_before_each_connection_is_noticed(worker, client, relay):
    answered: list[str] = []
    relay.after = lambda request: answered.append(request.path)
    first, second = worker.take(), worker.take()

    client.revoke_lease(first.id, first.fence, "test")
    worker.publish()
    assert first.lost.wait(DEADLINE_S)
    wait_until("the other job is checked", lambda: f"/v1/leases/{second.id}" in answered)
    second.check()

    client.revoke_lease(second.id, second.fence, "test")
    worker.streams[0].put(None)
    worker.publish(stream=1)
    assert second.lost.wait(DEADLINE_S)


@pytest.mark.matrix_except("0")
@pytest.mark.parametrize("later_revocations", [0, 1024])
def test_revocation_that_overtakes_the_take_is_noticed(worker, client, relay, later_revocations):
    first, marker, last = worker.take(), worker.take(), worker.take()
    worker.publish(first.id)
    assert first.lost.wait(DEADLINE_S)

    def revoke_before_response(request: Received) -> None:
        if request.path.endswith("/take"):
            [holder] = client.get_resource(SCOPE)["holders"]
            client.revoke_lease(holder["lease"], holder["fence"], "test")
            worker.publish(holder["lease"], *map(str, range(later_revocations)), marker.id)
            marker.lost.wait(DEADLINE_S)

    relay.after = revoke_before_response
    assert worker.take(SCOPE).lost.wait(DEADLINE_S)
    last.check()
