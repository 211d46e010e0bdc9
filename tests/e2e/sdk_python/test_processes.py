"""Holders that are paused, interrupted or forked."""

import os
import signal

import httpx
import pytest
import ringfence

from .support import SCOPE, printed, waiter

HOLDERS = {
    "sync": """
        with client.run() as run, run.lease("group/on-call", ttl=600, wait=600):
            print("held")
            while True:
                time.sleep(0.05)
    """,
    "asyncio": """
        async def main():
            async with ringfence.AsyncClient() as client, client.run() as run:
                async with run.lease("group/on-call", ttl=600, wait=600):
                    print("held")
                    await asyncio.sleep(600)
        asyncio.run(main())
    """,
    "jobs": """
        def work(lease):
            print("held")
            lease.lost.wait()
        client.run_jobs([ringfence.Job(name, "group/on-call", work) for name in "ab"], ttl=600, wait=600)
    """,
}


@pytest.mark.parametrize("holder", HOLDERS)
def test_ctrl_c_releases_the_lease(client, script, holder):
    process = script(HOLDERS[holder])
    printed(process, "held")
    [held] = client.get_resource(SCOPE)["holders"]
    assert process.stop(signal.SIGINT) == -signal.SIGINT, process.stderr
    assert client.get_lease(held["lease"])["reason"] == "released"
    assert [run["state"] for run in client.runs()] == ["ended"]


@pytest.mark.parametrize("holder", ["sync", "asyncio", pytest.param("jobs", marks=pytest.mark.long)])
def test_ctrl_c_leaves_the_queue(client, run, script, holder):
    with run.lease(SCOPE):
        process = script(HOLDERS[holder])
        queued = waiter(client)
        assert process.stop(signal.SIGINT) == -signal.SIGINT, process.stderr
        assert client.get_lease(queued)["reason"] == "released"


def test_paused_holder_knows_on_resuming_and_is_fenced(cluster, tenant, run, script, make_service, cleanup):
    url = make_service("groups", cluster, "--tenant", tenant.name).url + "/v1/groups/on-call/members"
    process = script(f"""
        import httpx, signal, sys
        with client.run() as run, run.lease("group/on-call", ttl=2, wait=60) as lease:
            headers = lease.headers("old-write")
            print("held")
            sys.setswitchinterval(10)
            signal.raise_signal(signal.SIGSTOP)
            print(lease.lost.is_set())
            print(httpx.post("{url}", json=dict(member="old"), headers=headers).json()["error"])
    """)
    cleanup.callback(process.kill)
    printed(process, "held")
    with run.lease(SCOPE, wait=60) as lease:
        assert lease.previous[0]["ended"] == "expired"
        auth = ringfence.GuardAuth(lease)
        httpx.put(
            url, json={"members": ["new"]}, headers={"If-None-Match": "*"}, auth=auth
        ).raise_for_status()
    os.kill(process.pid, signal.SIGCONT)
    assert process.wait() == 1 and "LeaseLost" in process.stderr
    assert process.stdout.split() == ["held", "True", "stale_fence"]


def test_forked_child_leaves_the_parent_alone(script):
    process = script("""
        with client, client.run() as run, run.lease("group/on-call", ttl=4) as lease:
            with client.watch("item/child") as events:
                time.sleep(0.5)
                if not os.fork():
                    assert lease.lost.wait(0) and lease.reason == "forked"
                    with run.lease("item/child", ttl=4) as own:
                        grant = own.grant
                        while own.grant == grant:
                            assert client.get_lease(own.id)["id"] == own.id
                    raise SystemExit
                while not (child := os.waitpid(-1, os.WNOHANG))[0]:
                    assert client.get_lease(lease.id)["id"] == lease.id
                assert child[1] == 0 and next(events)["type"] == "granted"
            assert client.get_lease(lease.id)["state"] == "held"
    """)
    assert process.wait() == 0, process.stderr


@pytest.mark.long
def test_client_works_after_interrupts_at_random_points(script):
    process = script("""
        import random, signal
        signal.signal(signal.SIGALRM, signal.default_int_handler)
        with client.run() as run, run.lease("item/held") as lease:
            for n in range(3000):
                try:
                    signal.setitimer(signal.ITIMER_REAL, random.uniform(1e-5, 2e-3))
                    with run.lease(f"item/{n}"):
                        time.sleep(1)
                except KeyboardInterrupt:
                    pass
            assert client.get_lease(lease.id)["state"] == "held"
    """)
    assert process.wait(300) == 0, process.stderr
