"""Long waits, which share their polls and keep their positions."""

import asyncio
import math
import os
import signal
import threading
import time

import pytest
import ringfence

from harness import holds_for, wait_until
from harness.gateway import DROP, Reply

from .support import SCOPE, rejection, three_nodes, waiter

POLL = "/v1/leases/poll"
MONTH_MS = 30 * 86_400_000


def queue(client, count):
    """Wait until this many requests are queued, and return their leases."""

    def leases():
        found = [each["lease"] for each in client.get_resource(SCOPE)["waiting"]]
        return found if len(found) == count else None

    return wait_until(f"{count} requests wait", leases)


def hold_lease(client, **options):
    with client.run() as run, run.lease(SCOPE, **{"wait": math.inf} | options) as lease:
        return lease.fence


def hold_job(client, name="job", **options):
    with client.take(client.assign_job(name, SCOPE, **{"wait": math.inf} | options)) as job:
        return job.fence


both_kinds = pytest.mark.parametrize("hold", [hold_lease, hold_job])


@pytest.mark.anyio
async def test_leases_and_jobs_share_a_poll_and_are_served_in_order(client, tenant, run, relay):
    async def lease(own, _):
        async with own.run() as other, other.lease(SCOPE, wait=math.inf) as held:
            return held.fence

    async def job(own, name):
        async with own.take(await own.assign_job(name, SCOPE, wait=10**9)) as taken:
            return taken.fence

    def queue_and_poll(count):
        """The cluster lists a request before its task has got the response, which needs the event loop."""
        queued = queue(client, count)
        wait_until(
            "it is polled", lambda: any(queued[-1] in each.json()["leases"] for each in relay.to(POLL))
        )
        return queued

    async with ringfence.AsyncClient(relay.url, tenant.orchestrator.token) as own:
        with run.lease(SCOPE):
            tasks = []
            for number, hold in enumerate([lease, job] * 6):
                tasks.append(asyncio.create_task(hold(own, f"job-{number}")))
                queued = await asyncio.to_thread(queue_and_poll, number + 1)
            # This blocks the event loop.
            wait_until("the polls merge", lambda: relay.to(POLL)[-1].json()["leases"] == queued)
        fences = await asyncio.gather(*tasks)

    assert fences == sorted(fences)
    asked = relay.to("/v1/leases") + relay.to("/v1/assignments")
    assert [request.json()["wait_ms"] for request in asked] == [MONTH_MS] * 12


@pytest.mark.parametrize(
    "fault",
    [
        lambda _: DROP,
        pytest.param(lambda _: Reply(504), marks=pytest.mark.matrix),
        pytest.param(lambda _: time.sleep(10), marks=pytest.mark.matrix),
    ],
    ids=["cut", "timeout", "swallowed"],
)
def test_proxy_that_fails_a_poll_costs_no_position(client, connect, run, relay, pool, fault):
    relay.before = lambda request: (
        fault(request) if request.path == POLL and len(relay.to(POLL)) == 1 else None
    )
    with run.lease(SCOPE):
        held = pool.submit(hold_lease, connect(url=relay.url))
        queued = waiter(client)
        wait_until("it polls again", lambda: len(relay.to(POLL)) > 1)
    assert held.result() == client.get_lease(queued)["fence"]


@pytest.mark.matrix
@both_kinds
def test_request_that_polls_alone_replaces_a_lost_poll_in_time(client, connect, run, relay, pool, hold):
    def is_single_poll(request):
        if request.path == "/v1/assignments":
            return "Prefer" not in request.headers
        return "?wait_ms=" in request.path

    def lose_first_single_poll(request):
        if request.path == POLL:
            return rejection(403, "forbidden", "forbidden")
        if is_single_poll(request):
            arrivals.append(time.monotonic())
            return Reply(None, after=ended) if len(arrivals) == 1 else None
        return None

    arrivals, ended, relay.before = [], threading.Event(), lose_first_single_poll
    with run.lease(SCOPE):
        held = pool.submit(hold, connect(url=relay.url))
        queued = waiter(client)
        wait_until("it polls again", lambda: len(arrivals) > 1)
        ended.set()
        assert arrivals[1] - arrivals[0] < 6 and waiter(client) == queued
    assert held.result()


@pytest.mark.matrix
@both_kinds
@pytest.mark.parametrize("is_abandoned", [True, False])
def test_only_a_lost_place_causes_a_warning(client, connect, run, relay, pool, hold, caplog, is_abandoned):
    def end_first_wait(request):
        if request.path != POLL or len(relay.to(POLL)) > 1:
            return None
        [lease] = request.json()["leases"]
        error = rejection(409, "write_set_conflict", "conflict").body
        if is_abandoned:
            error["abandoned"] = True
        return Reply(200, {"results": [{"lease": lease, "state": "ended", "error": error}]})

    relay.before = end_first_wait
    with run.lease(SCOPE):
        held = pool.submit(hold, connect(url=relay.url))
        wait_until("it queues again", lambda: len(relay.to(POLL)) > 1)
    assert held.result() and caplog.text.count("lost its place") == is_abandoned


@pytest.mark.matrix
@pytest.mark.parametrize(
    "wait",
    [
        "client.run().start().lease('group/on-call', wait=600).acquire()",
        "client.assign_job('job', 'group/on-call', wait=600)",
    ],
    ids=["lease", "job"],
)
def test_suspended_waiter_is_told_that_it_has_lost_its_place(client, run, script, wait):
    with run.lease(SCOPE):
        process = script(f"import logging; logging.basicConfig(); {wait}")
        queued = waiter(client)
        os.kill(process.pid, signal.SIGSTOP)
        try:
            wait_until("it has left", lambda: not client.get_resource(SCOPE)["waiting"])
        finally:
            os.kill(process.pid, signal.SIGCONT)
        assert waiter(client) != queued
    assert process.wait() == 0 and process.stderr.count("lost its place") == 1, process.stderr


@pytest.mark.matrix
def test_waiter_that_is_suspended_at_its_turn_is_told(client, run, script):
    with run.lease(SCOPE):
        wait = "client.run().start().lease('group/on-call', ttl=5, wait=600).acquire()"
        process = script(f"import logging; logging.basicConfig(); {wait}")
        queued = waiter(client)
        os.kill(process.pid, signal.SIGSTOP)
    try:
        wait_until("its lease has ended", lambda: client.get_lease(queued)["state"] == "ended")
    finally:
        os.kill(process.pid, signal.SIGCONT)
    # It has lost only its place if the node has noticed its absence before the release.
    lost = "lost its turn" if client.get_lease(queued)["fence"] else "lost its place"
    assert process.wait() == 0 and process.stderr.count(lost) == 1, process.stderr


def test_lease_from_the_queue_has_its_whole_ttl(client, connect, run, pool):
    with connect().run() as other:
        with run.lease(SCOPE):
            waiting = pool.submit(other.lease(SCOPE, ttl=600, wait=60, grant=False).acquire)
            waiter(client)
        assert client.get_lease(waiting.result().id)["expires_in_ms"] > 300_000


@pytest.mark.matrix
@three_nodes
@pytest.mark.parametrize("fault", ["kill", "hang", "restart"])
def test_order_survives_the_failure_of_a_node(cluster, client, connect, pool, cleanup, fault):
    with client.run() as run, run.lease(SCOPE, ttl=300):
        own, held = connect(), []
        for number, hold in enumerate([hold_lease, hold_job, hold_lease]):
            held.append(pool.submit(hold, own))
            queued = queue(client, number + 1)

        # The node must have reported its waiters to the cluster.
        holds_for("all wait", lambda: not any(each.done() for each in held), 2)
        leader = cluster.leader()
        if fault == "kill":
            leader.kill()
        elif fault == "hang":
            cleanup.callback(os.kill, leader.process.pid, signal.SIGCONT)
            os.kill(leader.process.pid, signal.SIGSTOP)
        else:
            for node in cluster.nodes:
                node.stop()
                node.start().wait_ready()
        holds_for("all still wait", lambda: not any(each.done() for each in held), 20)
        assert queue(client, 3) == queued
    fences = [each.result() for each in held]
    assert fences == sorted(fences)


@pytest.mark.matrix_except("hold_job")
@both_kinds
def test_wait_that_ends_reports_the_conflict(client, run, hold):
    with run.lease(SCOPE) as lease, pytest.raises(ringfence.Conflict) as raised:
        hold(client, wait=0.3)
    assert raised.value.problem["conflicts"][0]["lease"] == lease.id


@pytest.mark.matrix
def test_repeated_assignment_gives_up_at_its_own_deadline(client, connect, run, pool):
    with run.lease(SCOPE):
        first = pool.submit(hold_job, connect())
        queued = waiter(client)
        with pytest.raises(ringfence.Conflict, match="position 1 of the queue, behind the run 'test'"):
            client.assign_job("job", SCOPE, wait=0.1)
        assert waiter(client) == queued
    assert first.result()


@pytest.mark.matrix
@pytest.mark.anyio
async def test_canceled_job_closes_its_poll_and_leaves_the_queue(client, cluster, tenant, run, monkeypatch):
    # Without the abort, the poll would go on for longer than the test waits.
    monkeypatch.setattr("ringfence._lease.polls.ROUND_S", 200)
    async with ringfence.AsyncClient(cluster.urls, tenant.orchestrator.token) as own:
        with run.lease(SCOPE):
            task = asyncio.create_task(own.assign_job("job", SCOPE, wait=math.inf))
            await asyncio.to_thread(wait_until, "it polls", lambda: "ringfence-poll" in threads())
            task.cancel()
            await asyncio.wait([task])
            wait_until("the poll has ended", lambda: "ringfence-poll" not in threads())
            wait_until("the job leaves", lambda: not client.get_resource(SCOPE)["waiting"])


def threads():
    return {thread.name for thread in threading.enumerate()}


@pytest.mark.matrix
@both_kinds
def test_close_ends_a_wait_and_its_threads(client, connect, run, pool, hold):
    with run.lease(SCOPE):
        held = pool.submit(hold, own := connect())
        waiter(client)
        own.close()
        assert held.exception().code == "client_closed"
        wait_until("the threads have ended", lambda: not threads() & {"ringfence-waits", "ringfence-poll"})


@pytest.mark.matrix
def test_forked_child_waits_beside_its_parent(client, run, script):
    source = """
        import threading
        def hold():
            with client.run() as run, run.lease("group/on-call", wait=600):
                print("held")
        thread = threading.Thread(target=hold)
        thread.start()
        while not client.get_resource("group/on-call")["waiting"]:
            time.sleep(0.05)
        if not os.fork():
            hold()
            os._exit(0)
        os.wait()
    """
    with run.lease(SCOPE):
        process = script(source)
        queued = queue(client, 2)
        holds_for("both keep their positions", lambda: queue(client, 2) == queued, 10)
    assert (process.wait(), process.stdout) == (0, "held\nheld\n"), process.stderr


@pytest.mark.matrix
def test_killed_waiter_leaves_the_queue(client, run, script):
    with run.lease(SCOPE):
        process = script("client.assign_job('job', 'group/on-call', wait=86_400)")
        waiter(client)
        process.kill()
        wait_until("it has left", lambda: not client.get_resource(SCOPE)["waiting"])


@pytest.mark.matrix
def test_wait_outlasts_the_token_that_created_its_run(client, tenant, run, relay, pool):
    relay.before = lambda request: (
        rejection(401, "unauthorized", "unauthorized") if request.path == POLL else None
    )
    with ringfence.Client(relay.url, tenant.orchestrator.token) as own, run.lease(SCOPE) as first:
        held = pool.submit(hold_lease, own)
        queued = waiter(client)
        wait_until("it polls alone", lambda: relay.to(f"/v1/leases/{queued}?wait_ms=2000"))
        first.release()
        assert held.result() == client.get_lease(queued)["fence"]


@pytest.mark.matrix_except("hold_lease")
@both_kinds
def test_wait_goes_on_alone_if_the_shared_poll_is_rejected(client, connect, run, relay, pool, hold):
    relay.before = lambda request: rejection(403, "forbidden", "forbidden") if request.path == POLL else None
    with run.lease(SCOPE):
        held = pool.submit(hold, connect(url=relay.url))
        queued = waiter(client)
        wait_until("it has tried the route", lambda: relay.to(POLL))
    assert held.result() >= client.get_lease(queued)["fence"]
    assert len(relay.to(POLL)) == 1
