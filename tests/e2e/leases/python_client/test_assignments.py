"""An orchestrator assigns a write set, and workers take it over."""

import signal
from contextlib import suppress

import pytest
import requests
import ringfence

from harness import wait_until
from harness.gateway import DROP

from .support import SCOPE, printed, waiter


class Crash(Exception):
    pass


@pytest.fixture
def workers(cluster, tenant, cleanup):
    tokens = [cluster.role("worker", f"worker-{n}", tenant.name).token for n in (1, 2)]
    return [cleanup.enter_context(ringfence.Client(cluster.urls, token)) for token in tokens]


@pytest.fixture
def assignment(client):
    return client.assign_job("job-1", f"{SCOPE}/**", workers="worker-*")


def test_expired_canceled_and_foreign_assignments_have_their_errors(client, workers, assignment):
    for foreign in (client.assign_job("private", "item/1"), "../runs", "run_1", None):
        with pytest.raises(ringfence.ForeignAssignment):
            workers[0].take(foreign).acquire()
    expiring = client.assign_job("brief", "item/2", expires_in=1)
    with pytest.raises(ringfence.LeaseLost), workers[0].take(assignment) as lease:
        client.cancel_assignment(assignment)
        assert lease.lost.wait(30)
    wait_until("it expires", lambda: not client.get_resource("item/2")["holders"])
    for ended in (assignment, expiring):
        with pytest.raises(ringfence.AssignmentExpired) as raised:
            client.take(ended).acquire()
        assert isinstance(raised.value, ringfence.AssignmentCanceled) == (ended == assignment)


@pytest.mark.matrix
def test_conflicting_job_waits_through_a_terminated_worker(client, assignment, script, pool):
    with pytest.raises(ringfence.Conflict, match="write_set_conflict"):
        client.assign_job("job-2", SCOPE)
    following = pool.submit(client.assign_job, "job-2", SCOPE, wait=60)
    waiter(client)
    process = script(f"""
        with client.take("{assignment}", ttl=600):
            print("taken")
            idle()
    """)
    printed(process, "taken")
    assert process.stop() == -signal.SIGTERM
    assert [holder["run"] for holder in client.get_resource(SCOPE)["holders"]] == [assignment]
    with client.take(assignment):
        assert not following.done()
    assert following.result() != assignment


def test_lost_responses_of_the_cluster_change_nothing(connect, relay):
    relay.after = lambda request: DROP if len(relay.to(request.path)) == 1 else None
    client = connect(url=relay.url)
    with client.take(client.assign_job("job-1", SCOPE)) as lease:
        lease.check()
    with pytest.raises(ringfence.AssignmentFinished):
        client.assign_job("job-1", SCOPE)


def test_run_once_function_runs_on_one_worker(workers, assignment, upstream):
    def write():
        requests.post(upstream.url, auth=ringfence.GuardAuth())

    for worker in workers:
        with suppress(Crash), worker.take(assignment) as lease:
            lease.resume()
            worker.once(SCOPE, "add", slot="add", wait=0)(write)()
            raise Crash
    assert len(upstream.writes) == 1


@pytest.mark.matrix
@pytest.mark.anyio
async def test_asyncio_worker_renews_and_finishes(cluster, tenant):
    async with ringfence.AsyncClient(cluster.urls, tenant.orchestrator.token) as client:
        assignment = await client.assign_job("job-1", SCOPE)
        async with client.take(assignment, ttl=4) as lease:
            grant = lease.grant
            wait_until("the lease is renewed", lambda: lease.grant != grant)
        with pytest.raises(ringfence.AssignmentFinished):
            await client.take(assignment).acquire()


def test_command_joins_the_run_of_its_job(client, assignment, monkeypatch):
    def join(token):
        monkeypatch.setenv("RINGFENCE_TOKEN", token)
        with ringfence.Client(client.urls) as own, own.run() as joined:
            return joined.token

    with client.take(assignment) as job:
        token = job.env()["RINGFENCE_TOKEN"]
        assert join(token) == token
