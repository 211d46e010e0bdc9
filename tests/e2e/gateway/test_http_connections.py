"""Reuse of connections with servers that close idle ones or have one thread, and with a proxied node."""

import itertools
import socket
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import httpx
import pytest

from approvals.rules.tenant import Run
from harness import wait_until
from harness.api import HTTP
from harness.gateway import MockUpstream, Reply

from .chaos.network import BEGIN, end_to_end
from .http_support import result

RESPONSE = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}"
# The time for which a server's close is on its way, so that a request can cross it.
CLOSE_IN_FLIGHT_S = 0.1
TRANSPARENT = 'mode = "transparent"'


def warm_up(agent, upstream):
    """Write until a connection is reused."""

    def is_reused():
        assert result(agent.update()) == 200
        return len(upstream.writes) > 1 and upstream.writes[-1].connection == upstream.writes[-2].connection

    wait_until("a connection is reused", is_reused)


class ClosingServer:
    """Closes a connection after `idle_s` without a request, and announces neither that nor its timeout."""

    def __init__(self, idle_s, is_threaded=True, work_s=0):
        self.idle_s, self.is_threaded, self.work_s = idle_s, is_threaded, work_s
        self.counts = Counter()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self):
        self._listener.shutdown(socket.SHUT_RDWR)

    def _accept(self):
        with self._listener, suppress(OSError):
            while True:
                thread = threading.Thread(target=self._serve, args=(self._listener.accept()[0],), daemon=True)
                thread.start()
                if not self.is_threaded:
                    thread.join()

    def _serve(self, connection):
        with connection, suppress(OSError):
            for served in itertools.count():
                request = b""
                try:
                    while not request.endswith(b"}"):
                        if not (chunk := connection.recv(65536)):
                            return
                        request += chunk
                except (TimeoutError, BlockingIOError):
                    time.sleep(min(CLOSE_IN_FLIGHT_S, self.idle_s + 0.02))
                    return
                self.counts["reused" if served else "new"] += 1
                time.sleep(self.work_s)
                connection.sendall(RESPONSE)
                connection.settimeout(self.idle_s)


def config_of(server, options=TRANSPARENT, rule=""):
    route = f'method = "PUT"\npath = "/{{id}}"\nresource = "items/{{id}}"\naction = "put"\n{rule}'
    mode = "" if TRANSPARENT in options else 'mode = "explicit"\n'
    head = f'[upstreams.api]\n{mode}url = "{server.url}"\n'
    return f"{head}{options}\n[[upstreams.api.routes]]\n{route}"


@pytest.fixture
def node(cluster):
    """A proxy in front of the node. Its `intercept` returns the reply to a request that begins a write."""
    with closing(MockUpstream()) as proxy:

        def forward(request, path=None):
            url, headers = cluster.leader().url + (path or request.path), end_to_end(request.headers)
            response = HTTP.request(request.method, url, headers=headers, content=request.body)
            return Reply(response.status_code, response.content, end_to_end(response.headers))

        proxy.forward = proxy.intercept = forward
        proxy.default = lambda request: (proxy.intercept if request.path == BEGIN else forward)(request)
        yield proxy


@pytest.mark.matrix
def test_a_connection_that_closes_during_the_start_is_replaced(make_agent, upstream, node):
    agent = make_agent(env={"RINGFENCE_URL": node.url})
    warm_up(agent, upstream)
    closed = []

    def close_and_forward(request):
        closed.append(upstream.disconnect())
        return node.forward(request)

    def write():
        assert result(agent.update()) == 200
        return closed

    node.intercept = close_and_forward
    wait_until("a connection closes during a start", write)


@pytest.mark.parametrize(
    "idle_s",
    [
        1,
        *(pytest.param(each, marks=pytest.mark.matrix) for each in (0, 2)),
        pytest.param(5, marks=pytest.mark.long),
    ],
)
@pytest.mark.parametrize(
    ("options", "rule"),
    [
        ("version.required = false", ""),
        pytest.param(TRANSPARENT, "", marks=pytest.mark.matrix),
        pytest.param(TRANSPARENT, "repeatable = true", marks=pytest.mark.matrix),
    ],
    ids=["explicit", "transparent", "resendable"],
)
def test_no_outcome_is_unknown_when_the_server_closes_idle_connections(
    make_gateway, tenant, idle_s, options, rule
):
    with closing(ClosingServer(idle_s)) as server:
        gateway = make_gateway(config_of(server, options, rule))
        run = Run(tenant).acquire("items/1")
        # Each pause ends around the time of the server's close, or of the last permitted reuse.
        pauses = [idle_s + CLOSE_IN_FLIGHT_S * share for share in (-0.2, 0.2, 0.5, 0.8)] + [idle_s / 2]
        for number, pause in enumerate(itertools.chain(*([0, 0.15, pause] for pause in pauses))):
            time.sleep(max(pause, 0))
            assert result(gateway.request(run.api, "PUT", "/api/1", {"number": number})) == 200
        assert " got no response" not in gateway.log
        assert server.counts.total() == 3 * len(pauses)
        assert bool(server.counts["reused"]) == bool(idle_s), server.counts


@pytest.mark.matrix
def test_that_server_loses_a_write_of_an_ordinary_client():
    with (
        closing(ClosingServer(1)) as server,
        httpx.Client(trust_env=False) as client,
        pytest.raises(httpx.TransportError),
    ):
        for _ in range(5):
            client.put(server.url, json={})
            time.sleep(1 + CLOSE_IN_FLIGHT_S / 2)


@pytest.mark.matrix
def test_an_idle_connection_does_not_block_a_server_with_one_thread(make_agent):
    with closing(ClosingServer(600, is_threaded=False)) as server:
        agent = make_agent(url=server.url)
        for pause in (0, 0, 0, 0.15, 2.1):
            time.sleep(pause)
            assert result(agent.update()) == 200


@pytest.mark.matrix
@pytest.mark.parametrize("work_s", [0.03, 0.3])
def test_concurrent_writes_all_reach_a_server_with_one_thread(make_gateway, tenant, work_s):
    with (
        closing(ClosingServer(600, is_threaded=False, work_s=work_s)) as server,
        ThreadPoolExecutor(6) as pool,
    ):
        gateway, run = make_gateway(config_of(server)), Run(tenant)
        responses = pool.map(lambda item: gateway.request(run.api, "PUT", f"/api/{item}", {}), range(6))
        assert [result(response) for response in responses] == [200] * 6
        assert server.counts.total() == 6
