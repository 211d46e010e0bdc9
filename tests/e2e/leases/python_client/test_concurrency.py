"""The concurrency models of Python services, each in its own process."""

import os
import signal
import socket
import sys
import textwrap

import pytest
import ringfence

from harness import REPOSITORY, wait_until
from harness.api import HTTP
from harness.gateway import Reply
from harness.selection import first_in_ci

from .support import IDLE, SCOPE, printed

LIBRARIES = REPOSITORY / "target/tools/concurrency"
GEVENT = "import gevent.monkey; gevent.monkey.patch_all()"
EVENTLET = "import warnings; warnings.simplefilter('ignore'); import eventlet; eventlet.monkey_patch()"
IMPORT = "import ringfence; client = ringfence.Client(); client.jwks()"

# Exercises renewal, waiting, jobs, streams and revocation.
BLOCKING = """
    import threading, time
    def exercise(client, name):
        scope = f"item/{name}"
        with client.run() as run, client.watch(scope) as events:
            with run.lease(scope, ttl=4) as lease:
                results = {}
                def work():
                    with client.take(client.assign_job(f"next-{name}", scope, wait=60)) as job:
                        results["next"] = job.fence
                waiter = threading.Thread(target=work)
                waiter.start()
                grant = lease.grant
                while lease.grant == grant:
                    time.sleep(0.05)
            waiter.join()
            assert results["next"] > lease.fence and next(events)["type"] == "granted"
            lease = run.lease(scope, ttl=600).acquire()
            threading.Timer(0.1, client.revoke_lease, [lease.id, lease.fence, "test"]).start()
            assert lease.lost.wait(30) and lease.reason == "revoked"
            threading.Timer(0.1, events.close).start()
            list(events)
        return "exercised"
"""
ASYNC = """
    import asyncio, ringfence, time
    async def exercise(client, name):
        scope = f"item/{name}"
        async with client.run() as run, client.watch(scope) as events:
            lease = await run.lease(scope, ttl=600).acquire()
            await client.revoke_lease(lease.id, lease.fence, "test")
            assert await lease.lost.wait() and (await anext(events))["type"] == "granted"
            asyncio.get_running_loop().call_later(0.2, events.close)
            started = time.monotonic()
            async for _ in events:
                pass
            assert time.monotonic() - started < 10, "the stream ended only with the node's next message"
        return "exercised"
"""
HOLD = """
    with client.run() as run, run.lease("group/on-call", ttl=600):
        print("held", flush=True)
        idle()
"""


@pytest.fixture
def start(cluster, tenant, spawn, tmp_path):
    """Write `app.py` from its parts, and run it or another command."""
    assert LIBRARIES.exists(), "run `scripts/setup concurrency`"

    def start(*parts, command=("app.py",), env=(), **options):
        (tmp_path / "app.py").write_text("\n".join(map(textwrap.dedent, parts)))
        path = os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), str(LIBRARIES)]))
        env = cluster.cli_env(tenant.orchestrator.token) | dict(env, PYTHONPATH=path, HOME=str(tmp_path))
        return spawn(sys.executable, "-u", *command, env=env, cwd=tmp_path, **options)

    return start


def assert_prints(process, text):
    assert (process.wait(), process.stdout) == (0, text), process.stderr


def assert_sigterm_releases(client, process):
    printed(process, "held")
    assert process.stop() == -signal.SIGTERM, process.stderr
    assert client.get_resource(SCOPE)["holders"] == [] and "Traceback" not in process.stderr


@pytest.mark.matrix_except("gevent-*")
@pytest.mark.parametrize(
    "setup",
    [
        pytest.param((GEVENT, IMPORT), id="gevent", marks=pytest.mark.matrix),
        pytest.param((IMPORT, GEVENT), id="gevent-after-import"),
        pytest.param((EVENTLET, IMPORT), id="eventlet"),
        pytest.param((IMPORT, EVENTLET), id="eventlet-after-import", marks=pytest.mark.matrix),
        pytest.param((EVENTLET.replace("()", "(thread=False)"), IMPORT), id="eventlet-native-threads"),
    ],
)
def test_green_threads(client, start, setup):
    process = start(*setup, IDLE, BLOCKING, "print(exercise(client, 'green'))", HOLD)
    assert_sigterm_releases(client, process)
    assert process.stdout == "exercised\nheld\n"


@pytest.mark.matrix
@pytest.mark.parametrize("patch", first_in_ci(GEVENT, EVENTLET), ids=["gevent", "eventlet"])
def test_green_threads_with_a_tls_client_from_before_the_patch(
    make_cluster, start, tmp_path, binaries, patch
):
    binaries.cli("cluster", "certs", "--dir", tmp_path, "--name", "ringfence", "--node", "1=127.0.0.1")
    config = {"tls.api_cert_file": f"{tmp_path}/node-1.pem", "tls.api_key_file": f"{tmp_path}/node-1-key.pem"}
    secure = make_cluster(1, config=config, start=False)
    url, ca = secure.nodes[0].start("--bootstrap").url.replace("http", "https"), str(tmp_path / "ca.pem")
    with ringfence.Client(url, secure.operator_token, ca_file=ca, timeout=60) as operator:
        token = operator.request(
            "POST", "/v1/tokens", {"name": "a", "role": "orchestrator", "tenant": "default"}
        )
    env = {"RINGFENCE_URL": url, "RINGFENCE_TOKEN": token["secret"], "RINGFENCE_CA_FILE": ca}
    process = start(IMPORT, patch, BLOCKING, "print(exercise(client, 'green'))", env=env)
    assert_prints(process, "exercised\n")


@pytest.mark.matrix
@pytest.mark.parametrize(
    "patch",
    [GEVENT.replace("()", "(thread=False)"), EVENTLET.replace("()", "(socket=False)")],
    ids=["gevent", "eventlet"],
)
def test_partial_patch_is_rejected(start, patch):
    process = start(patch, IMPORT)
    assert process.wait() == 1 and "ConfigurationError" in process.stderr and "thread" in process.stderr


@pytest.mark.matrix
@pytest.mark.parametrize("runner", ["uvloop.run(main())", "anyio.run(main)"])
def test_asyncio_runners(start, runner):
    main = """
        import anyio, uvloop
        async def main():
            async with ringfence.AsyncClient() as client:
                print(await exercise(client, "a"))
    """
    assert_prints(start(ASYNC, main, runner), "exercised\n")


@pytest.mark.matrix
def test_event_loops_in_several_threads_share_a_client(start):
    main = """
        from concurrent.futures import ThreadPoolExecutor
        client = ringfence.AsyncClient()
        print(*ThreadPoolExecutor(2).map(lambda name: asyncio.run(exercise(client, name)), "abcd"))
    """
    assert_prints(start(ASYNC, main), "exercised exercised exercised exercised\n")


@pytest.mark.matrix
def test_trio_rejects_the_async_client_but_can_use_threads_and_adapters(start, relay):
    relay.script(Reply(409, headers={"Ringfence-Error": "operation_in_progress"}), Reply(201))
    main = f"""
        import httpx, ringfence, trio
        async def main():
            try:
                await ringfence.AsyncClient().jwks()
            except ringfence.ConfigurationError as error:
                print("asyncio" in str(error))
            run = await trio.to_thread.run_sync(ringfence.Client().run().start)
            auth = ringfence.GatewayAuth(run, url="{relay.url}", wait=60)
            async with httpx.AsyncClient(auth=auth) as http:
                print((await http.post("{relay.url}")).status_code)
        trio.run(main)
    """
    assert_prints(start(main), "True\n201\n")


@pytest.mark.matrix
def test_httpx2_in_place_of_httpx(start):
    alias = "import httpx2; httpx2.alias_httpx()"
    assert_prints(start(alias, IMPORT, BLOCKING, "print(exercise(client, 'a'))"), "exercised\n")


@pytest.mark.matrix
def test_client_that_the_main_thread_never_uses(start):
    main = """
        import ringfence, signal
        thread = threading.Thread(target=lambda: print(exercise(ringfence.Client(), "a")))
        thread.start()
        thread.join()
        print(signal.getsignal(signal.SIGTERM) == signal.SIG_DFL)
    """
    assert_prints(start(BLOCKING, main), "exercised\nTrue\n")


@pytest.mark.matrix
@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_multiprocessing(start, method):
    main = f"""
        import multiprocessing
        def work(token, held):
            print(exercise(client, "child"))
            with ringfence.Client(token=token).run() as run, run.lease("item/held", ttl=3):
                held.set()
                idle()
        if __name__ == "__main__":
            context = multiprocessing.get_context("{method}")
            with client.run() as run, run.lease("item/parent") as lease:
                held = context.Event()
                child = context.Process(target=work, args=[run.token, held])
                child.start()
                assert held.wait(50)
                child.terminate()
                child.join()
                with client.run() as other, other.lease("item/held", wait=50) as following:
                    print(child.exitcode, following.previous[0]["ended"], client.get_lease(lease.id)["state"])
    """
    assert_prints(start(IMPORT, IDLE, BLOCKING, main), "exercised\n-15 expired held\n")


@pytest.mark.matrix
@pytest.mark.parametrize("worker", first_in_ci("sync", "gthread", "gevent"))
def test_gunicorn_with_a_preloaded_client(client, start, worker, pool):
    app = """
        def app(environ, respond):
            if environ["PATH_INFO"] == "/slow":
                with client.run() as run, run.lease("group/on-call", ttl=600):
                    time.sleep(2)
            else:
                exercise(client, "worker")
            respond("200 OK", [])
            return [b"done"]
    """
    with socket.create_server(("127.0.0.1", 0)) as listener:
        fd, url = listener.fileno(), f"http://127.0.0.1:{listener.getsockname()[1]}"
        options = ["--preload", "--no-control-socket", "--worker-class", worker, "--bind", f"fd://{fd}"]
        process = start(IMPORT, BLOCKING, app, command=["-m", "gunicorn", *options, "app:app"], pass_fds=[fd])
    assert HTTP.get(url).text == "done", process.stderr
    slow = pool.submit(HTTP.get, url + "/slow")
    wait_until("the worker holds the lease", lambda: client.get_resource(SCOPE)["holders"])
    assert process.stop() == 0 and slow.result().text == "done", process.stderr
    assert client.get_resource(SCOPE)["holders"] == []


@pytest.mark.matrix
def test_celery_prefork(client, start):
    app = """
        import celery
        app = celery.Celery("app", broker="filesystem://")
        app.conf.worker_enable_remote_control = False
        app.conf.broker_transport_options = dict.fromkeys(
            ["data_folder_in", "data_folder_out", "control_folder"], "queue"
        )
        @app.task(name="work")
        def work():
            exercise(client, "task")
            with client.run() as run, run.lease("group/on-call", ttl=600):
                time.sleep(2)
        if __name__ == "__main__":
            import os
            os.mkdir("queue")
            work.delay()
            app.worker_main(["worker", "--pool=prefork", "--concurrency=1", "--without-heartbeat"])
    """
    process = start(IMPORT, BLOCKING, app)
    [held] = wait_until("the task holds the lease", lambda: client.get_resource(SCOPE)["holders"])
    assert process.stop() == 0, process.stderr
    assert client.get_lease(held["lease"])["reason"] == "released"
