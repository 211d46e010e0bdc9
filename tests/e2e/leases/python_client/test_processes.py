"""Holders that are paused, interrupted, terminated or forked."""

import os
import shutil
import signal
import subprocess
import sys
import threading

import httpx
import pytest
import ringfence

from harness.gateway import Reply

from .support import SCOPE, printed, waiter

HOLDERS = {
    "sync": """
        with client.run() as run, run.lease("group/on-call", ttl=600, wait=600):
            print("held")
            idle()
    """,
    "asyncio": """
        async def main():
            async with ringfence.AsyncClient() as client, client.run() as run:
                async with run.lease("group/on-call", ttl=600, wait=600):
                    print("held")
                    while True:
                        await asyncio.sleep(0.05)
        asyncio.run(main())
    """,
}
IN_A_THREAD = """
        import threading
        held = threading.Event()
        def hold():
            with client.run() as run, run.lease("group/on-call", ttl=600):
                print("held")
                held.set()
                time.sleep(600)
        threading.Thread(target=hold, daemon=True).start()
"""


@pytest.mark.matrix_except("sync")
@pytest.mark.parametrize("holder", HOLDERS)
def test_ctrl_c_releases_the_lease(client, script, holder):
    process = script(HOLDERS[holder])
    printed(process, "held")
    [held] = client.get_resource(SCOPE)["holders"]
    assert process.stop(signal.SIGINT) == -signal.SIGINT, process.stderr
    assert client.get_lease(held["lease"])["reason"] == "released"
    assert [run["state"] for run in client.runs()] == ["ended"]


@pytest.mark.matrix
@pytest.mark.parametrize("holder", HOLDERS)
def test_ctrl_c_leaves_the_queue(client, run, script, holder):
    with run.lease(SCOPE):
        process = script(HOLDERS[holder])
        queued = waiter(client)
        assert process.stop(signal.SIGINT) == -signal.SIGINT, process.stderr
        assert client.get_lease(queued)["reason"] == "released"


@pytest.mark.matrix_except("sync")
@pytest.mark.parametrize("holder", [*HOLDERS, "thread"])
def test_sigterm_ends_the_lease_uncleanly_and_keeps_the_exit_status(client, run, script, holder):
    process = script(HOLDERS.get(holder, IN_A_THREAD + "        idle()"))
    printed(process, "held")
    [held] = client.get_resource(SCOPE)["holders"]
    assert (process.stop(), process.stderr) == (-signal.SIGTERM, "")
    assert list(client.leases(state="held")) == []
    with run.lease(SCOPE) as lease:
        assert [(each["lease"], each["ended"]) for each in lease.previous] == [(held["lease"], "revoked")]


CHILDREN = {
    "subprocess": "subprocess.Popen(['cat'], stdin=pipe)",
    "worker": "multiprocessing.get_context('forkserver').Pool(1)",
    "zombie": "os.waitid(os.P_PID, os.spawnlp(os.P_NOWAIT, 'true', 'true'), os.WEXITED | os.WNOWAIT)",
    "helpers": "multiprocessing.forkserver.ensure_running()",
}


@pytest.mark.matrix_except("SIGTERM-subprocess")
@pytest.mark.parametrize("child", CHILDREN)
@pytest.mark.parametrize("end", ["SIGTERM", "exit"])
def test_lease_is_left_to_expire_while_a_child_can_continue_the_work(client, run, script, child, end):
    if (end, child) == ("exit", "worker"):
        pytest.skip("multiprocessing ends its pool at exit")
    with run.lease("item/busy"):
        process = script(f"""{IN_A_THREAD}
        import multiprocessing.forkserver, os, signal, subprocess
        held.wait()
        busy = client.run().start().lease("item/busy", wait=600)
        threading.Thread(target=busy.__enter__, daemon=True).start()
        while not list(client.leases(state="waiting")):
            time.sleep(0.01)
        pipe, _ = os.pipe()
        child = {CHILDREN[child]}
        if {end == "SIGTERM"}:
            signal.raise_signal(signal.SIGTERM)
        """)
        assert process.wait() == (-signal.SIGTERM if end == "SIGTERM" else 0), process.stderr
        assert list(client.leases(state="waiting")) == []
    assert bool(client.get_resource(SCOPE)["holders"]) == (child in ("subprocess", "worker"))


@pytest.mark.matrix
def test_sigterm_leaves_the_lease_of_a_joined_run_to_expire(client, run, script):
    process = script(HOLDERS["sync"], RINGFENCE_TOKEN=run.token)
    printed(process, "held")
    assert process.stop() == -signal.SIGTERM and client.get_resource(SCOPE)["holders"]


@pytest.mark.matrix
def test_sigterm_leaves_the_queue_and_keeps_a_lock_delay(client, run, script):
    with run.lease(SCOPE):
        process = script("""
            with client.run() as run, run.lease("item/delayed", ttl=600, lock_delay=5):
                run.lease("group/on-call", wait=600).acquire()
        """)
        queued = waiter(client)
        assert process.stop() == -signal.SIGTERM
        assert client.get_lease(queued).get("reason") == "released"
    assert client.get_resource("item/delayed")["holders"]


@pytest.mark.matrix
@pytest.mark.parametrize("before_the_client", [True, False])
def test_own_sigterm_handler_stays_in_charge(client, script, before_the_client):
    process = script(f"""
        import signal
        def handle(number, frame):
            if callable(previous):
                previous(number, frame)
            print(client.get_lease(lease.id)["state"])
            raise SystemExit(7)
        if {before_the_client}:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
        previous = signal.signal(signal.SIGTERM, handle)
        with ringfence.Client().run() as run, run.lease("group/on-call", ttl=600) as lease:
            print("ready")
            idle()
    """)
    printed(process, "ready")
    assert (process.stop(), process.stdout) == (7, "ready\nheld\n")
    assert client.get_resource(SCOPE)["holders"] == []


@pytest.mark.matrix
def test_sigterm_leaves_a_started_operation_unknown(client, script):
    process = script("""
        @client.once("group/on-call", "add", slot="a", ttl=600)
        def add():
            print("started")
            idle()
        add()
    """)
    printed(process, "started")
    assert process.stop() == -signal.SIGTERM
    assert [each["state"] for each in client.operations()] == ["unknown"]


@pytest.mark.matrix
def test_sigterm_ends_the_process_if_the_cluster_hangs(script, relay, cleanup):
    process, resumed = script(HOLDERS["sync"], RINGFENCE_URL=relay.url), threading.Event()
    printed(process, "held")
    cleanup.callback(resumed.set)
    hung = []
    relay.before = lambda request: hung.append(request.path) or Reply(after=resumed)
    os.kill(process.pid, signal.SIGTERM)
    assert process.wait(10) == -signal.SIGTERM
    assert any(path.endswith("/revoke") for path in hung)


@pytest.mark.matrix
def test_sigterm_handler_can_be_removed(client, script):
    process = script("""
        import signal
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        with ringfence.Client().run() as run, run.lease("group/on-call", ttl=600):
            signal.raise_signal(signal.SIGTERM)
    """)
    assert process.wait() == -signal.SIGTERM and client.get_resource(SCOPE)["holders"]


@pytest.mark.matrix
def test_sigterm_ends_the_first_process_of_a_container(cluster, tenant, client, spawn):
    unshare = ["unshare", "--pid", "--fork", "--kill-child"]
    if not shutil.which("unshare") or subprocess.run([*unshare, "true"]).returncode:
        pytest.skip("needs unshare and the permission to create a PID namespace")
    source = """if True:
        import ringfence, signal
        with ringfence.Client().run() as run, run.lease("group/on-call", ttl=600):
            signal.raise_signal(signal.SIGTERM)
    """
    process = spawn(*unshare, sys.executable, "-c", source, env=cluster.cli_env(tenant.orchestrator.token))
    assert process.wait() == 128 + signal.SIGTERM and client.get_resource(SCOPE)["holders"] == []


@pytest.mark.matrix
def test_exit_revokes_an_unfinished_block_but_not_a_lease_that_was_handed_on(client, run, script):
    process = script(f"""{IN_A_THREAD}
        client.run().start().lease("item/handed-on", ttl=600).acquire()
        held.wait()
    """)
    assert (process.wait(), process.stderr) == (0, "")
    assert run.lease(SCOPE).acquire().previous[0]["ended"] == "revoked"
    assert client.get_resource("item/handed-on")["holders"]


@pytest.mark.matrix
@pytest.mark.skipif((3, 12) <= sys.version_info < (3, 12, 3), reason="Python then starts no threads")
def test_client_works_after_the_main_thread_has_ended(script):
    process = script("""
        import atexit, threading
        def work(name):
            threading.main_thread().join()
            with client.run(name) as run, run.lease("group/on-call"):
                print("done")
        threading.Thread(target=work, args=["thread"]).start()
        atexit.register(lambda: print(len(list(client.runs()))))
    """)
    assert (process.wait(), process.stdout) == (0, "done\n1\n"), process.stderr


@pytest.mark.matrix
def test_forked_child_is_terminated_at_once_and_releases_nothing(script):
    process = script("""
        import multiprocessing
        with client.run() as run, run.lease("group/on-call"):
            for _ in range(10):
                child = multiprocessing.get_context("fork").Process(target=time.sleep, args=[600])
                child.start()
                child.terminate()
                child.join()
            print(child.exitcode, len(list(client.leases(state="held"))))
    """)
    assert (process.wait(), process.stdout) == (0, "-15 1\n"), process.stderr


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


@pytest.mark.matrix
@pytest.mark.parametrize("count", [500, pytest.param(3000, marks=pytest.mark.long)])
def test_client_works_after_interrupts_at_random_points(script, count):
    process = script(f"""
        import random, signal
        signal.signal(signal.SIGALRM, signal.default_int_handler)
        with client.run() as run, run.lease("item/held") as lease:
            for n in range({count}):
                try:
                    signal.setitimer(signal.ITIMER_REAL, random.uniform(1e-5, 2e-3))
                    with run.lease(f"item/{{n}}"):
                        time.sleep(1)
                except KeyboardInterrupt:
                    pass
            assert client.get_lease(lease.id)["state"] == "held"
    """)
    assert process.wait(300) == 0, process.stderr
