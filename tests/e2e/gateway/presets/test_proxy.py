"""The proxy of `ringfence exec` sends an upstream's traffic to the gateway, and leaves the rest untouched."""

import ipaddress
import json
import os
import re
import signal
import ssl
import subprocess
import sys
import tempfile
import threading
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest
from cryptography import x509

from harness import wait_until
from harness.gateway import Reply
from harness.wait import holds_for
from operating.maintenance.clock import DAY_S, Clock

from ..http_support import SECRET
from ..transparent.support import FILES, MIB
from .exec_support import (
    CA_VARIABLES,
    CURL,
    FILE,
    HOST,
    SITE,
    TICKETS,
    Session,
    api_config,
    operations,
    output,
    put,
    wait_for_message,
)
from .proxy_servers import OTHER_HOST, PASSWORD, UserProxy
from .proxy_servers import authority as authority
from .proxy_servers import plain as plain
from .proxy_servers import secure as secure

PROXY_VARIABLES = ("HTTP_PROXY", "HTTPS_PROXY", "http_proxy", "https_proxy")
# The test servers are on loopback, for which `NO_PROXY` would make curl skip the proxy.
PROXIED = ("--noproxy", "")

# Python 3.13 and later verify strictly by default.
STRICT = """
import ssl, sys
context = ssl.create_default_context()
context.verify_flags |= ssl.VERIFY_X509_STRICT
url, headers = sys.argv[1], {"Authorization": "Bearer own"}
"""
URLLIB = """
from urllib.request import Request, urlopen
print(urlopen(Request(url, b"hello", headers, method="PUT"), context=context).read().decode(), end="")
"""
HTTPX = """
import httpx
print(httpx.put(url, content=b"hello", headers=headers, verify=context).raise_for_status().text, end="")
"""
NODE = "const url = process.argv[1], options = { method: 'PUT', headers: { authorization: 'Bearer own' } };"
FETCH = "fetch(url, { ...options, body: 'hello' }).then(async got => process.stdout.write(await got.text()))"
REQUEST = "require(url.split(':')[0]).request(url, options, got => got.pipe(process.stdout)).end('hello')"
# Each takes a URL, sends "hello" in a PUT with a credential of its own, and prints the response.
CLIENTS = {
    "curl": [*put(body="hello")[:-1], "--header", "Authorization: Bearer own"],
    "urllib": [sys.executable, "-c", STRICT + URLLIB],
    "httpx": [sys.executable, "-c", STRICT + HTTPX],
    "fetch": ["node", "-e", NODE + FETCH],
    "node": ["node", "-e", NODE + REQUEST],
}


@pytest.fixture
def gateway(make_gateway, upstream):
    return make_gateway(api_config(upstream.url), FILES)


@pytest.fixture
def session(launch, tmp_path):
    return partial(Session, launch, tmp_path)


@pytest.fixture
def make_proxy(secure, plain, authority, cleanup):
    def make(scheme="http"):
        ports = {f"{OTHER_HOST}:443": secure.port, f"{OTHER_HOST}:80": plain.port}
        ports |= {f"127.0.0.1:{port}": port for port in ports.values()}
        tls = authority.server_context if scheme == "https" else None
        return cleanup.enter_context(closing(UserProxy(ports, scheme, tls)))

    return make


def behind(proxy_url, authority, **more):
    return {**dict.fromkeys(PROXY_VARIABLES, proxy_url), "SSL_CERT_FILE": authority.file, **more}


def peer_certificate(command, url):
    return command.output(*CURL, *PROXIED, "--fail", "--output", os.devnull, "--write-out", "%{certs}", url)


@pytest.mark.matrix_except("https-curl", "https-fetch")
@pytest.mark.parametrize("client", CLIENTS)
@pytest.mark.parametrize("scheme", ["https", "http"])
def test_an_unchanged_client_writes_through_the_gateway(launch, gateway, upstream, tenant, client, scheme):
    process = launch(gateway, [*CLIENTS[client], f"{scheme}://{HOST}/ops/files/a%20b"])
    assert (json.loads(output(process)), process.stderr) == ({"number": 1}, "")
    [request], [operation] = upstream.requests, operations(tenant)
    assert (request.method, request.path, request.body) == ("PUT", "/ops/files/a%20b", b"hello")
    assert request.headers["authorization"] == f"Bearer {SECRET}"
    assert "proxy-authorization" not in request.headers and operation["state"] == "succeeded"


@pytest.mark.matrix
@pytest.mark.parametrize("client", CLIENTS)
def test_the_default_hosts_are_the_address_and_a_test_name(make_gateway, session, upstream, plain, client):
    command = session(make_gateway(api_config(upstream.url, ""), FILES), env={"NO_PROXY": "127.0.0.1"})
    hosts = (f"127.0.0.1:{upstream.port}", "api.ringfence.test")
    for url in (*(f"{scheme}://{host}" for scheme in ("http", "https") for host in hosts), plain.url):
        command.output(*CLIENTS[client], f"{url}/ops/files/a")
    assert [request.headers["authorization"] for request in upstream.requests] == [f"Bearer {SECRET}"] * 4
    assert [request.headers["authorization"] for request in plain.requests] == ["Bearer own"]


@pytest.mark.matrix
@pytest.mark.parametrize("client", ["curl", "fetch"])
def test_a_name_matches_in_any_case_and_on_any_port(session, gateway, upstream, client):
    command = session(gateway)
    for site in (f"https://{HOST}:8443", f"http://{HOST}:8080", f"https://{HOST.upper()}"):
        command.output(*CLIENTS[client], f"{site}/ops/files/a")
    assert len(upstream.writes) == 3


@pytest.mark.matrix
def test_the_user_s_node_options_still_apply(session, gateway, upstream, tmp_path):
    (hook := tmp_path / "hook.cjs").write_text("console.log('own hook')")
    with tempfile.TemporaryDirectory(prefix="a b") as directory:
        command = session(gateway, env={"NODE_OPTIONS": f"--require {hook}", "TMPDIR": directory})
        assert command.output(*CLIENTS["fetch"], FILE) == 'own hook\n{"number": 1}'


@pytest.mark.matrix
def test_clients_work_after_the_command_empties_its_temporary_directory(session, gateway, upstream):
    with tempfile.TemporaryDirectory() as directory:
        command = session(gateway, env={"TMPDIR": directory})
        command.output("find", directory, "-mindepth", "1", "-delete")
        for client in ("curl", "fetch"):
            command.output(*CLIENTS[client], FILE)
    assert (len(upstream.writes), command.finish(), command.process.stderr) == (2, 0, "")


@pytest.mark.matrix
def test_the_variable_that_duckdb_reads_has_only_a_host_and_a_port(session, gateway, upstream):
    command = session(gateway)
    assert re.fullmatch(r"http://127\.0\.0\.1:\d+", command.env["HTTP_PROXY"])
    command.output(*put(), "--proxy", command.env["HTTP_PROXY"])
    assert len(upstream.writes) == 1


@pytest.mark.matrix
def test_one_connection_carries_successes_and_rejections(session, gateway, upstream):
    urls = [FILE, f"{SITE}/ops/files/b", TICKETS, FILE]
    each = [word for url in urls for word in ("--output", os.devnull, url)]
    seen = session(gateway).output(*CURL, "--write-out", "%{response_code} %{num_connects}\n", *each).split()
    assert [status == "200" for status in seen[::2]] == [True, True, False, True]
    assert (seen[1::2], len(upstream.requests)) == (["1", "0", "0", "0"], 3)


@pytest.mark.matrix
def test_a_response_keeps_its_status_headers_and_body(session, gateway, upstream, tmp_path):
    command, body = session(gateway), os.urandom(3 * MIB)
    upstream.default = Reply(206, body, {"ETag": '"v1"', "Content-Range": f"bytes 0-{len(body) - 1}/*"})
    response = command.curl("--dump-header", "-", "--range", "0-", "--output", tmp_path / "body", FILE)
    assert response.status == 206 and 'etag: "v1"' in response.body.lower()
    assert (tmp_path / "body").read_bytes() == body
    (tmp_path / "body").unlink()
    assert f"content-length: {len(body)}" in command.curl("--head", FILE).body.lower()
    upstream.default = Reply(403, b"the upstream's own")
    assert (command.curl(FILE).body, command.process.stderr) == ("the upstream's own", "")


STREAM = "fetch(url).then(async got => { for await (const part of got.body) process.stdout.write(part) })"
STREAMING_CLIENTS = {"curl": [*CURL, "--no-buffer"], "fetch": ["node", "-e", NODE + STREAM]}


@pytest.mark.matrix
@pytest.mark.parametrize("client", ["curl", "fetch"])
def test_a_response_is_streamed(launch, gateway, upstream, cleanup, client):
    proceed = threading.Event()
    cleanup.callback(proceed.set)

    def events():
        yield b"data: first\n\n"
        proceed.wait()
        yield b"data: last\n\n"

    upstream.script(Reply(headers={"Content-Type": "text/event-stream"}, chunks=events()))
    process = launch(gateway, [*STREAMING_CLIENTS[client], FILE])
    wait_until("the first event has arrived", lambda: "first" in process.stdout or not process.running, 20)
    assert process.running, process.stderr
    proceed.set()
    assert output(process) == "data: first\n\ndata: last\n\n"


def test_a_truncated_response_is_an_error_for_the_client(session, gateway, upstream):
    upstream.script(Reply(chunks=[b"x" * MIB] * 4, truncated=True))
    result = session(gateway).run(*CURL, "--fail", FILE)
    assert result.returncode in (18, 56) and result.stdout.startswith("x"), result.stderr


def test_another_host_is_tunnelled_and_shows_its_own_certificate(session, gateway, authority, secure, tenant):
    command = session(gateway, env={"SSL_CERT_FILE": authority.file})
    assert "CONNECT 127.0.0.1" in command.curl(*PROXIED, "--verbose", secure.url).error
    assert authority.server_certificate in peer_certificate(command, secure.url)
    assert authority.server_certificate not in peer_certificate(command, FILE)
    command.output(*CLIENTS["urllib"], secure.url)
    assert (secure.requests[-1].headers["authorization"], operations(tenant)) == ("Bearer own", [])


@pytest.mark.matrix
@pytest.mark.parametrize("client", CLIENTS)
def test_the_user_s_own_ca_is_still_trusted(session, gateway, authority, secure, client):
    variable = {"curl": "CURL_CA_BUNDLE", "urllib": "SSL_CERT_FILE", "httpx": "SSL_CERT_FILE"}
    trusting = session(gateway, env={variable.get(client, "NODE_EXTRA_CA_CERTS"): authority.file})
    assert session(gateway).run(*CLIENTS[client], secure.url).returncode != 0
    trusting.output(*CLIENTS[client], secure.url)
    trusting.output(*CLIENTS[client], FILE)
    assert [request.headers["authorization"] for request in secure.requests] == ["Bearer own"]


@pytest.mark.matrix
def test_plain_http_to_another_host_is_relayed_unchanged(session, gateway, plain):
    plain.default = Reply(401, b"\x00no", {"Set-Cookie": "a=b", "WWW-Authenticate": "Basic", "X-Own": "1"})
    headers = ("--header", "Cookie: c=d", "--header", "X-Own: 1", "--header", "X-Own: 2")
    request = ("--user", "own:secret", *headers, "--data", "a=%20", "--path-as-is", "--include")
    command, url = session(gateway), f"{plain.url}/a/../b//%2F?q=a+b&q"
    direct, relayed = command.curl("--noproxy", "*", *request, url), command.curl(*PROXIED, *request, url)
    first, second = ((each.path, sorted(each.headers.multi_items()), each.body) for each in plain.requests)
    assert first == second
    assert sorted(direct.body.lower().splitlines()) == sorted(relayed.body.lower().splitlines())
    assert command.process.stderr == ""


@pytest.mark.matrix
def test_one_connection_to_the_proxy_can_reach_several_hosts(session, gateway, upstream, plain):
    urls = (f"{plain.url}/first", f"http://{HOST}/ops/files/a", f"{plain.url}/second")
    session(gateway).output(*CURL, *PROXIED, "--fail", *urls)
    assert [request.path for request in plain.requests] == ["/first", "/second"]
    assert not [each for each in plain.requests if {"authorization", "proxy-authorization"} & {*each.headers}]
    assert [request.path for request in upstream.requests] == ["/ops/files/a"]


@pytest.mark.matrix_except("https")
@pytest.mark.parametrize("scheme", ["http", "https", "socks5h"])
def test_other_hosts_are_reached_through_the_user_s_proxy(
    session, gateway, make_proxy, authority, plain, upstream, scheme
):
    proxy = make_proxy(scheme)
    command = session(gateway, env=behind(proxy.url(), authority))
    assert authority.server_certificate in peer_certificate(command, f"https://{OTHER_HOST}/")
    assert command.put(f"http://{OTHER_HOST}/a?b", "hello").status == command.put().status == 200
    assert proxy.targets == [f"{OTHER_HOST}:443", f"{OTHER_HOST}:80"]
    [request] = plain.requests
    assert (request.path, request.headers["host"], request.body) == ("/a?b", OTHER_HOST, b"hello")
    assert "proxy-authorization" not in request.headers and len(upstream.writes) == 1


@pytest.mark.matrix
def test_a_nested_exec_reaches_other_hosts(session, gateway, make_proxy, authority, binaries, upstream):
    proxy = make_proxy()
    nested = (binaries.ringfence, "exec", "--")
    command = session(gateway, prefix=nested, env=behind(proxy.url(), authority))
    assert authority.server_certificate in peer_certificate(command, f"https://{OTHER_HOST}/")
    command.output(*CLIENTS["fetch"], FILE)
    command.output(*CLIENTS["urllib"], FILE)
    assert (proxy.targets, len(upstream.writes)) == ([f"{OTHER_HOST}:443"], 2)


@pytest.mark.matrix
@pytest.mark.parametrize("scheme", ["http", "https"])
def test_a_refusal_by_the_user_s_proxy_is_reported(session, gateway, make_proxy, authority, scheme):
    command = session(gateway, env=behind(make_proxy().url(f"wrong-{PASSWORD}"), authority))
    result = command.run(*CURL, "--fail-with-body", f"{scheme}://{OTHER_HOST}/")
    printed = result.stdout + result.stderr + command.process.stderr
    assert result.returncode != 0 and ("proxy" in printed.lower() or "407" in printed), printed
    assert "wrong-" not in printed and command.put().status == 200


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("variable", "entries"),
    [
        ("NO_PROXY", "127.0.0.1,.example.test"),
        ("no_proxy", f"127.0.0.1, {HOST}"),
        ("NO_PROXY", "127.0.0.0/8,EXAMPLE.TEST"),
        ("no_proxy", "*"),
    ],
)
def test_no_proxy_bypasses_the_user_s_proxy_but_not_the_gateway(
    session, gateway, make_proxy, authority, secure, plain, upstream, variable, entries
):
    proxy = make_proxy()
    command = session(gateway, env=behind(proxy.url(), authority, **{variable: entries}))
    assert command.put().status == 200
    assert [command.curl(*PROXIED, url).status for url in (secure.url, plain.url)] == [200] * 2
    command.output(*CLIENTS["urllib"], FILE)
    assert (proxy.targets, len(upstream.writes)) == ([], 2)


def test_no_proxy_keeps_the_entries_that_cover_no_upstream(session, gateway):
    command = session(gateway, env={"NO_PROXY": f"intranet.test,{HOST},.corp.test"})
    assert {"intranet.test", ".corp.test"} <= set(command.env["NO_PROXY"].split(","))
    assert HOST not in command.env["NO_PROXY"]


def certificates(file):
    return set(x509.load_pem_x509_certificates(Path(file).read_bytes()))


@pytest.mark.matrix
def test_https_works_after_the_clock_has_moved(session, gateway, tmp_path):
    command = session(gateway, env=(clock := Clock(tmp_path / "clock")).env)
    for offset_s in (0, -2 * 3600, 40 * DAY_S, 1000 * DAY_S, -40 * DAY_S):
        clock.step(offset_s)
        response = command.curl(FILE)
        assert response.status == 200, (offset_s, response)


def test_the_ca_is_new_each_time_and_valid_only_for_the_upstreams(session, gateway, authority):
    first, second = (session(gateway, env=dict.fromkeys(CA_VARIABLES, authority.file)) for _ in range(2))
    own = certificates(authority.file)
    [ca], [other] = (certificates(each.env["SSL_CERT_FILE"]) - own for each in (first, second))
    assert ca.public_key() != other.public_key()
    assert all(certificates(first.env[name]) == {ca, *own} for name in CA_VARIABLES)
    extension = ca.extensions.get_extension_for_class(x509.NameConstraints)
    permitted, excluded = extension.value.permitted_subtrees, extension.value.excluded_subtrees or []
    assert [name.value for name in permitted if isinstance(name, x509.DNSName)] == [HOST]
    # A kind of name that the constraints do not mention is unrestricted.
    networks = [name.value for name in permitted if isinstance(name, x509.IPAddress)]
    everything = {ipaddress.ip_network("0.0.0.0/0"), ipaddress.ip_network("::/0")}
    assert everything <= {name.value for name in excluded} or networks
    assert all(network.num_addresses == 1 for network in networks)


def test_the_bundle_has_the_system_s_roots_by_default(session, gateway):
    defaults = ssl.get_default_verify_paths()
    roots = Path("/etc/ssl/certs/ca-certificates.crt")
    roots = roots if roots.exists() else Path(defaults.openssl_cafile)
    context = partial(ssl.SSLContext, ssl.PROTOCOL_TLS_CLIENT)
    system, bundle = context(), context()
    system.load_verify_locations(roots)
    bundle.load_verify_locations(session(gateway, system_cas=True).env["SSL_CERT_FILE"])
    assert set(system.get_ca_certs(binary_form=True)) < set(bundle.get_ca_certs(binary_form=True))


@pytest.mark.matrix_except("https")
@pytest.mark.parametrize("scheme", ["https", "http"])
def test_a_retry_after_a_timeout_has_one_effect(session, gateway, upstream, tenant, scheme):
    command, gate = session(gateway), upstream.hold(201, b"first")
    create = ("--data", "disk full", f"{scheme}://{HOST}/ops/tickets")
    with subprocess.Popen([*CURL, *create], env=command.env) as client:
        upstream.wait_for(1)
        client.kill()
    # The disconnect must reach the gateway before the response does, and nothing shows when it has.
    holds_for("the write is in progress", lambda: operations(tenant)[0]["state"] == "running", 0.5)
    gate.set()
    wait_until("the write has finished", lambda: operations(tenant)[0]["state"] == "succeeded")
    retry = command.curl(*create)
    assert (retry.status, retry.body, len(upstream.requests)) == (201, "first", 1)
    wait_for_message(command.process, r"note: POST \S+ was not sent again")
    assert (command.curl(*create).status, len(upstream.requests)) == (201, 2)


@pytest.mark.matrix
def test_a_retry_by_fetch_after_an_abort_has_one_effect(launch, gateway, upstream):
    script = f"""
    const create = signal => fetch('{TICKETS}', {{ method: 'POST', body: 'disk full', signal }});
    const timeout = new AbortController();
    process.once('SIGUSR2', () => timeout.abort());
    console.error(`pid ${{process.pid}}`);
    create(timeout.signal).catch(async () => {{
        console.error('retrying');
        console.log(await (await create()).text());
    }})"""
    gate = upstream.hold(201, b"first")
    process = launch(gateway, ["node", "-e", script])
    upstream.wait_for(1)
    os.kill(int(wait_for_message(process, r"pid (\d+)\n")[1]), signal.SIGUSR2)
    wait_for_message(process, "retrying")
    holds_for("the retry waits", lambda: process.running and len(upstream.requests) == 1, 0.5)
    gate.set()
    assert (output(process), len(upstream.requests)) == ("first\n", 1)


def test_an_incomplete_upload_is_not_sent(session, gateway, upstream, tenant):
    command = session(gateway)
    assert command.run(*put(), "--header", "Content-Length: 100", "--max-time", 1).returncode == 28
    assert command.put(body="whole").status == 200
    assert ([request.body for request in upstream.requests], len(operations(tenant))) == ([b"whole"], 1)
