"""One client with many runs, jobs and calls."""

import asyncio
import threading
from collections import Counter
from collections.abc import Sequence

import pytest
import ringfence
from ringfence._lease import renewals

from harness import wait_until
from harness.gateway import Received, Reply

from .support import rejection

RENEW = "/v1/leases/renew"
TTL_S = 4
# Each call has the connection to itself until the mock responds.
CALLS = """
    import resource, concurrent.futures
    resource.setrlimit(resource.RLIMIT_NOFILE, (100, 100))

    def use_threads(url):
        with concurrent.futures.ThreadPoolExecutor(150) as threads:
            own = ringfence.Client(url, timeout=60)
            calls = [threads.submit(own.jwks) for _ in range(150)]
            open_files()
            return [call.result() for call in calls]

    async def use_tasks(url):
        own = ringfence.AsyncClient(url, timeout=60)
        calls = asyncio.gather(*(own.jwks() for _ in range(150)))
        await asyncio.to_thread(open_files)
        return await calls

    def open_files():
        while not os.path.exists("saturated"):
            time.sleep(0.01)
        try:
            print(len([open(os.devnull) for _ in range(10)]), "opened")
        except OSError as error:
            print(error)
"""


def own_threads() -> Counter[str]:
    return Counter(each.name for each in threading.enumerate() if each.name.startswith("ringfence-"))


def leases_of_runs(client: ringfence.Client, count: int, ttl_s: float = TTL_S) -> list[ringfence.Lease]:
    return [client.run().start().lease(f"run/{ttl_s}/{n}", ttl=ttl_s).acquire() for n in range(count)]


def leases_of_jobs(client: ringfence.Client, count: int, ttl_s: float = TTL_S) -> list[ringfence.Lease]:
    names = [f"job/{ttl_s}/{n}" for n in range(count)]
    return [client.take(client.assign_job(name, name), ttl=ttl_s).acquire() for name in names]


def await_renewals(leases: Sequence[ringfence.Lease]) -> None:
    """Reading a grant raises if its lease is lost."""
    grants = {lease.id: lease.grant for lease in leases}
    wait_until("each lease is renewed", lambda: all(lease.grant != grants[lease.id] for lease in leases))


def renewed_by(request: Received) -> list[str]:
    return [each["lease"] for each in request.json()["leases"]] if request.path == RENEW else []


def test_runs_and_jobs_share_a_scheduler_and_a_stream(client):
    before = own_threads()
    leases = leases_of_runs(client, 24) + leases_of_jobs(client, 6)
    await_renewals(leases)
    added = own_threads() - before
    assert added["ringfence-keeper"] <= 1 and added["ringfence-revocations"] <= 1

    client.revoke_lease(leases[0].id, leases[0].fence, "test")
    assert leases[0].lost.wait(30) and leases[0].reason == "revoked"
    await_renewals(leases[1:])


@pytest.mark.matrix
@pytest.mark.parametrize(
    "refusal",
    [
        lambda _: rejection(401, "credential_revoked", "unauthorized"),
        lambda leases: Reply(200, {"results": [{"lease": each, "error": "forbidden"} for each in leases]}),
    ],
    ids=["revoked", "another-principal"],
)
def test_runs_share_a_renewal_until_their_creators_token_fails(connect, relay, tenant, refusal):
    def is_creators(request: Received) -> bool:
        return request.path == RENEW and request.headers["Authorization"].endswith(tenant.orchestrator.token)

    # Of twelve leases, two are due within a tenth of their interval, however slowly they were acquired.
    leases = leases_of_runs(connect(url=relay.url), 12)
    wait_until(
        "runs share a renewal",
        lambda: any(len(renewed_by(request)) > 1 and is_creators(request) for request in relay.to(RENEW)),
    )

    relay.before = lambda request: refusal(renewed_by(request)) if is_creators(request) else None
    await_renewals(leases)
    await_renewals(leases)


@pytest.mark.matrix
def test_runs_share_a_stream_after_their_creators_token_is_revoked(cluster, connect, tenant):
    before, admin = own_threads(), connect("admin")
    token = admin.request("POST", "/v1/tokens", {"name": "temporary", "role": "orchestrator"})
    with ringfence.Client(cluster.urls, token["secret"]) as own:
        runs = [own.run().start() for _ in range(8)]
        admin.request("DELETE", f"/v1/tokens/{token['id']}")
        leases = [run.lease(f"item/{run.id}", ttl=600).acquire() for run in runs]

        # Each of these ends the credential that the stream has borrowed.
        for run, lease in [(runs.pop(), leases.pop()) for _ in range(3)]:
            admin.revoke_run(run.id, "test")
            assert lease.lost.wait(30)
        assert (own_threads() - before)["ringfence-revocations"] <= 1
        assert not any(lease.lost.is_set() for lease in leases)


@pytest.mark.matrix
def test_hung_renewals_of_other_jobs_cost_no_lease(connect, relay, monkeypatch, cleanup):
    monkeypatch.setattr(renewals, "MAX_IN_FLIGHT", 4)
    before, client, ended = own_threads(), connect(url=relay.url), threading.Event()
    cleanup.callback(ended.set)
    hung = {job.id for job in leases_of_jobs(client, 5, ttl_s=9)}
    relay.before = lambda request: Reply(None, after=ended) if hung & set(renewed_by(request)) else None
    wait_until("all threads hang", lambda: len(relay.to(RENEW)) >= 4)

    await_renewals(leases_of_jobs(client, 1, ttl_s=3))
    assert (own_threads() - before)["ringfence-renewal"] <= 4


@pytest.mark.matrix
@pytest.mark.parametrize(
    "calls", ["use_threads(url)", "asyncio.run(use_tasks(url))"], ids=["threads", "tasks"]
)
def test_calls_leave_file_descriptors_to_the_application(script, upstream, tmp_path, calls):
    responding = threading.Event()
    upstream.default = Reply(200, 1, after=responding)
    process = script(f"{CALLS}\n    url = {upstream.url!r}\n    print(sum({calls}), 'served')")
    upstream.wait_for(64)
    (tmp_path / "saturated").touch()
    wait_until("the application has tried to open files", lambda: process.stdout or not process.running)
    responding.set()
    assert (process.wait(), process.stdout) == (0, "10 opened\n150 served\n"), process.stderr


@pytest.mark.matrix
@pytest.mark.anyio
async def test_waits_leave_connections_for_calls_and_calls_for_renewals(relay, tenant, cleanup):
    ended = threading.Event()
    cleanup.callback(ended.set)
    relay.before = lambda request: (
        Reply(None, after=ended) if request.path in ("/v1/assignments", "/v1/cluster") else None
    )
    async with ringfence.AsyncClient(relay.url, tenant.orchestrator.token, timeout=60) as client:
        tasks = [asyncio.create_task(client.assign_job(f"{n}", "item/1", wait=60)) for n in range(80)]
        await asyncio.to_thread(wait_until, "the waits hang", lambda: len(relay.to("/v1/assignments")) >= 48)
        lease = await (await client.run().start()).lease("item/2", ttl=3).acquire()
        # A wait that times out makes room for the next one.
        assert len(relay.to("/v1/assignments")) < 80

        tasks += [asyncio.create_task(client.request("GET", "/v1/cluster")) for _ in range(80)]
        await asyncio.to_thread(await_renewals, [lease])
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)


@pytest.mark.matrix
@pytest.mark.anyio
async def test_cleanup_after_many_cancellations_shares_threads(client, relay, tenant, cleanup):
    before, responding = own_threads(), threading.Event()
    cleanup.callback(responding.set)
    async with ringfence.AsyncClient(relay.url, tenant.orchestrator.token, timeout=60) as own:
        run = await own.run().start()
        leases = [await run.lease(f"item/{n}", ttl=600).acquire() for n in range(24)]
        relay.after = lambda request: Reply(204, after=responding) if request.method == "DELETE" else None
        releases = [asyncio.create_task(lease.release()) for lease in leases]
        await asyncio.sleep(0)
        for release in releases:
            release.cancel()
        await asyncio.wait(releases)
        assert (own_threads() - before)["ringfence-cleanup"] <= 16

    responding.set()
    wait_until("all leases are released", lambda: not list(client.leases(state="held")))
    wait_until("the threads have ended", lambda: "ringfence-cleanup" not in own_threads() - before)
