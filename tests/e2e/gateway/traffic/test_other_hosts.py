"""Traffic for a host that is not an upstream has the same result with and without `exec`."""

import os
import socket
import sys

import pytest

from harness import Process, reserve_port, wait_until
from harness.gateway import DROP, Reply

from ..presets.exec_support import CURL, api_config, output, wait_for_message
from ..real.support import program, run_client
from ..transparent.support import FILES
from .clients import GATEWAYS, credentials, python

pytestmark = pytest.mark.matrix

with_each_gateway = pytest.mark.parametrize("gateway", ["named", "loopback"], indirect=True)
through_the_proxy = pytest.mark.parametrize("gateway", ["loopback"], indirect=True)

ERRORS = """
import httpx, requests, sys, urllib.request
for get in (urllib.request.urlopen, requests.get, httpx.get):
    try:
        get(sys.argv[1])
    except Exception as error:
        print(type(error).__name__)
"""
ECHO_SERVER = """
from websockets.sync.server import serve
with serve(lambda peer: [peer.send(message) for message in peer], "127.0.0.1", 0) as server:
    print(server.socket.getsockname()[1], flush=True)
    server.serve_forever()
"""
# Through a proxy, websockets sends CONNECT, and aiohttp sends the upgrade request itself.
WEBSOCKETS = """
import aiohttp, asyncio, sys, websockets
async def main():
    async with websockets.connect("ws://" + sys.argv[1]) as peer:
        await peer.send("tunnelled")
        print(await peer.recv())
    async with aiohttp.ClientSession(trust_env=True) as session:
        for scheme in ("http", "ws"):
            async with session.ws_connect(f"{scheme}://{sys.argv[1]}") as peer:
                await peer.send_str(scheme)
                print(await peer.receive_str())
asyncio.run(main())
"""


@pytest.fixture
def compare(session, gateway, home):
    """Run a command both ways, and return the exit code and the output on which they agree."""
    under_exec = session(gateway)

    def run(*command):
        bare, wrapped = run_client(home, *command, PATH=os.environ["PATH"]), under_exec.run(*command)
        assert (wrapped.returncode, wrapped.stdout) == (bare.returncode, bare.stdout), wrapped.stderr
        return bare.returncode, bare.stdout

    return run


@pytest.mark.parametrize(
    ("gateway", "host"),
    [("named", "localhost"), ("named", "127.0.0.1"), ("loopback", "localhost")],
    indirect=["gateway"],
)
def test_a_closed_local_port_refuses_the_connection(compare, host):
    url = f"http://{host}:{reserve_port()}/"
    assert compare(*CURL, url) == (7, "")
    assert compare(program("wget", "clients"), url) == (4, "")
    assert compare(sys.executable, "-c", ERRORS, url) == (0, "URLError\nConnectionError\nConnectError\n")


@through_the_proxy
@pytest.mark.parametrize("scheme", ["http", "https"])
def test_an_unreachable_host_fails_without_a_response(session, gateway, upstream, scheme):
    command, url = session(gateway), f"{scheme}://127.0.0.1:{reserve_port()}/"
    assert command.curl(url).status == 0
    errors = command.output(sys.executable, "-c", ERRORS, url).split()
    assert len(errors) == 3 and "HTTPError" not in errors
    # By default, wget would retry a closed connection for minutes.
    wget = command.run(program("wget", "clients"), "--tries=2", url)
    assert wget.returncode != 0 and "Retrying" not in wget.stderr
    assert (command.put(f"{upstream.url}/ops/files/a").status, command.process.stderr) == (200, "")


@with_each_gateway
def test_a_loop_waits_until_a_server_listens(launch, gateway, home, tmp_path, cleanup):
    port = reserve_port()
    (home / "status").write_text("ready")
    loop = f"until curl -s 127.0.0.1:{port}/status; do echo waiting >&2; sleep 0.1; done"
    process = launch(gateway, ["sh", "-c", loop])
    wait_for_message(process, "waiting")
    server = [sys.executable, "-m", "http.server", "--bind", "127.0.0.1", "--directory", home, port]
    cleanup.callback(Process(server, tmp_path / "server").kill)
    assert output(process) == "ready"


@with_each_gateway
def test_a_websocket_carries_messages(compare, tmp_path, cleanup):
    server = Process(python(ECHO_SERVER), tmp_path / "server")
    cleanup.callback(server.kill)
    port = int(wait_until("the server listens", lambda: server.stdout, 60))
    assert compare(*python(WEBSOCKETS), f"127.0.0.1:{port}") == (0, "tunnelled\nhttp\nws\n")


@through_the_proxy
def test_unusual_responses_are_relayed(compare, plain):
    for reply, expected in [
        (Reply(502, b"own"), (0, "own 502")),
        (Reply(raw=[b"HTTP/1.0 200 OK\r\n\r\nuntil closed"]), (0, "until closed 200")),
        (Reply(raw=[b"HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 204 No Content\r\n\r\n"]), (0, " 204")),
        (DROP, (52, " 000")),
    ]:
        plain.default = reply
        assert compare(*CURL, "--write-out", " %{http_code}", plain.url) == expected


@through_the_proxy
def test_unusual_requests_are_relayed(compare, plain):
    plain.default = lambda request: Reply(body=request.body)
    for option in ("-HExpect: 100-continue", "-HTransfer-Encoding: chunked", "--http2", "--http1.0"):
        assert compare(*CURL, option, "--data", "hello", plain.url) == (0, "hello")


@pytest.mark.parametrize("variable", ["NO_PROXY", "no_proxy"])
def test_both_spellings_of_no_proxy_have_the_user_s_entries(session, gateway, variable):
    env = session(gateway, env={variable: "intranet.test"}).env
    for name in ("NO_PROXY", "no_proxy"):
        assert {"intranet.test", "localhost", "127.0.0.1"} <= set(env[name].split(","))


def test_another_protocol_on_an_upstream_s_host_is_left_alone(session, make_gateway, upstream):
    command = session(make_gateway(api_config(upstream.url, 'hosts = ["localhost"]'), FILES))
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(10)
        port = server.getsockname()[1]
        for client in (
            ["node", "-e", f"net.connect({port}, 'localhost').end('PING', process.exit)"],
            python(
                f"import http.client, socket; socket.create_connection(('localhost', {port})).send(b'PING')"
            ),
        ):
            command.output(*client)
            with server.accept()[0] as connection:
                assert connection.recv(4) == b"PING"
    url = f"http://localhost:{upstream.port}/ops/files/a"
    command.output("node", "-e", f"fetch('{url}'); http.get('{url}', response => response.resume())")
    command.output(*python(f"import urllib.request; urllib.request.urlopen('{url}')"))
    assert credentials(upstream) == [GATEWAYS] * 3


def test_python_s_imports_are_unchanged(compare, home):
    (home / "aiohttp.py").write_text("print('own module')")
    assert compare(*python("import aiohttp")) == (0, "own module\n")
    assert compare(*python("import sys; print(sys.path, {'json', 'socket', 'ssl'} & {*sys.modules})"))[0] == 0
