"""An orchestrator assigns a write set, and workers take it over."""

import json
import signal
from contextlib import suppress

import pytest
import requests
import ringfence
from ringfence._superseded.job_numbers import job_key

from harness import wait_until
from harness.gateway import DROP, Gateway, Reply

from .senders import SENDERS
from .support import SCOPE, printed, waiter


class Crash(Exception):
    pass


@pytest.fixture
def workers(cluster, tenant, cleanup):
    tokens = [cluster.role("orchestrator", f"worker-{n}", tenant.name).token for n in (1, 2)]
    return [cleanup.enter_context(ringfence.Client(cluster.urls, token)) for token in tokens]


@pytest.fixture
def assignment(client):
    return client.assign("job-1", f"{SCOPE}/**", workers="worker-*")


def sent_keys(upstream):
    return [json.loads(request.headers["Idempotency-Key"]) for request in upstream.requests]


def test_second_delivery_fences_out_the_first_and_finishes(client, run, workers, assignment):
    assert client.assign("job-1", f"{SCOPE}/**", workers=["worker-*"]) == assignment
    first = workers[0].take(assignment).acquire()
    with workers[1].take(assignment) as second:
        assert second.job == "job-1" and second.fence > first.fence and second.key("a") == first.key("a")
        with pytest.raises(ringfence.LeaseLost):
            first.finish()
    with pytest.raises(ringfence.AssignmentFinished):
        workers[0].take(assignment).acquire()
    client.cancel_assignment(assignment)
    assert run.lease(SCOPE).acquire().previous == []
    assert [each["id"] for each in client.runs(state="active")] == [run.id]


def test_expired_canceled_and_foreign_assignments_have_their_errors(client, workers, assignment):
    for foreign in (client.assign("private", "item/1"), "../runs", "run_1", None):
        with pytest.raises(ringfence.ForeignAssignment):
            workers[0].take(foreign).acquire()
    expiring = client.assign("brief", "item/2", expires_in=1)
    with pytest.raises(ringfence.LeaseLost), workers[0].take(assignment) as lease:
        client.cancel_assignment(assignment)
        assert lease.lost.wait(30)
    wait_until("it expires", lambda: not client.get_resource("item/2")["holders"])
    for ended in (assignment, expiring):
        client.cancel_assignment(ended)
        with pytest.raises(ringfence.AssignmentExpired) as raised:
            client.take(ended).acquire()
        assert isinstance(raised.value, ringfence.AssignmentCanceled) == (ended == assignment)


def test_conflicting_job_waits_through_a_terminated_worker(client, assignment, script, pool):
    with pytest.raises(ringfence.Conflict, match="write_set_conflict"):
        client.assign("job-2", SCOPE)
    following = pool.submit(client.assign, "job-2", SCOPE, wait=60)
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
    with client.take(client.assign("job-1", SCOPE)) as lease:
        lease.check()
    with pytest.raises(ringfence.AssignmentFinished):
        client.assign("job-1", SCOPE)


def test_guard_replays_the_write_of_an_earlier_worker(cluster, tenant, workers, assignment, make_service):
    url = make_service("groups", cluster, "--tenant", tenant.name).url + "/v1/groups/on-call/members"
    responses = []
    for worker in workers:
        with suppress(Crash), worker.take(assignment) as lease:
            auth = ringfence.GuardAuth(lease)
            responses.append(
                requests.put(url, json={"members": ["ann"]}, headers={"If-None-Match": "*"}, auth=auth)
            )
            raise Crash
    assert [(each.status_code, each.headers.get("Idempotency-Replayed")) for each in responses] == [
        (200, "false"),
        (200, "true"),
    ]


@pytest.mark.parametrize("mode", ["explicit", "transparent"])
def test_gateway_replays_a_corrected_write(
    cluster, tenant, workers, assignment, upstream, cleanup, tmp_path, mode
):
    config = f"""
        [upstreams.api]
        mode = "{mode}"
        url = "{upstream.url}"
        routes = [{{ method = "POST", path = "/members", resource = "{SCOPE}", action = "add" }}]
    """
    gateway = Gateway(tmp_path, cluster, config, tenant=tenant.name)
    cleanup.callback(gateway.kill)
    url = gateway.start().url + "/api/members"
    upstream.default = lambda request: Reply(201 if request.json() == "bob" else 400)
    for worker, typo in zip(workers * 2, ("bbo", "bbo", "obb"), strict=False):
        with suppress(Crash), worker.take(assignment) as lease:
            responses = [
                requests.post(url, json=name, auth=ringfence.GatewayAuth(lease)) for name in (typo, "bob")
            ]
            assert [each.ok for each in responses] == [False, True], responses[1].text
            raise Crash
    assert [write.json() for write in upstream.writes].count("bob") == 1


@pytest.mark.parametrize("send", SENDERS.values(), ids=SENDERS)
def test_writes_are_numbered_by_the_keys_that_they_use_up(client, assignment, upstream, send):
    upstream.script(
        Reply(412), Reply(504), Reply(422, {"error": "fingerprint_conflict"}), Reply(422), Reply()
    )
    with client.take(assignment) as lease:
        for body in range(6):
            send("PUT", upstream.url + "/a b?c=d", json=body, auth=ringfence.GuardAuth(lease))
    assert sent_keys(upstream) == [lease.key(f"PUT /a%20b?c=d {n}") for n in (1, 1, 1, 2, 2, 3)]


def test_run_once_function_runs_on_one_worker(workers, assignment, upstream):
    for worker in workers:
        with suppress(Crash), worker.take(assignment) as lease:

            def write(auth=ringfence.GuardAuth(lease)):  # noqa: B008
                requests.post(upstream.url, auth=auth)

            for resource in (SCOPE, "item/outside"):
                worker.once(resource, "add", slot=resource, command=lambda **_: {}, wait=0)(write)()
            write()
            raise Crash
    *once, first, second = sent_keys(upstream)
    assert len({*once, first}) == len(once) + 1 == 3 and first == second


def test_child_of_exec_derives_the_keys_of_its_job_unless_it_is_strict(run, upstream, script):
    source = f"""
        import httpx
        with client.run() as run:
            httpx.post("{upstream.url}", auth=ringfence.GatewayAuth(run, url="{upstream.url}"))
    """
    for file in ("", "history.json"):
        env = {"RINGFENCE_TOKEN": run.token, "RINGFENCE_JOB": "job-1", "RINGFENCE_HISTORY_FILE": file}
        assert script(source, **env).wait() == 0
    assert [key == job_key("job-1", "POST / 1") for key in sent_keys(upstream)] == [True, False]


@pytest.mark.anyio
async def test_asyncio_worker_renews_and_finishes(cluster, tenant):
    async with ringfence.AsyncClient(cluster.urls, tenant.orchestrator.token) as client:
        assignment = await client.assign("job-1", SCOPE)
        async with client.take(assignment, ttl=4) as lease:
            grant = lease.grant
            wait_until("the lease is renewed", lambda: lease.grant != grant)
        with pytest.raises(ringfence.AssignmentFinished):
            await client.take(assignment).acquire()


def test_assign_job_is_a_strict_assign_without_that_option(client):
    options = {"workers": ["worker"], "expires_in": 30, "lifetime": 90, "allow": ["orders/**"]}
    with pytest.raises(TypeError, match="strict"):
        client.assign_job("ship-7", "orders/7", strict=False)

    job_id = client.assign_job("ship-7", "orders/7", **options)
    assert client.assign("ship-7", "orders/7", strict=True, **options) == job_id
    with client.take(job_id) as job:
        assert job.attempt == 1
