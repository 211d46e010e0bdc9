"""A gateway reaches each kind of upstream through the proxy, and a proxy's failure costs no write."""

from contextlib import closing

import pytest

from approvals.rules.tenant import Run
from gateway.http_support import SECRET, UNKNOWN, is_replay, result, tracker_config
from gateway.real.sshd import Sshd
from gateway.real.support import holder
from gateway.tools.hosts import OK, RawHost, code, text
from gateway.tools.support import Mock
from harness import reserve_port, wait_until
from harness.gateway import DROP, Reply
from harness.selection import first_in_ci
from operating.deploy.collector import Collector

from .forward_proxy import (
    ADDRESS,
    FAULTS,
    INTERNAL,
    PASSWORD,
    REMOTE,
    WRONG_PASSWORD,
    remote,
    section,
    shows_a_password,
)
from .outbound import exporter_env, new_trace
from .tls_front import TlsFront

NOT_SENT = (503, "busy")
DEBUG = {"RINGFENCE_LOG": "info,ringfence=debug"}


@pytest.fixture
def connect(make_agent, upstream):
    """Start an agent whose gateway has the proxy's resolver, and by default its settings."""

    def connect(proxy, settings=None, options="", url=None, env=None, **parts):
        top = section(settings or proxy.settings())
        env = proxy.client_env | DEBUG | (env or {})
        return make_agent(options, url=url or remote(upstream.url), top=top, env=env, **parts)

    return connect


def states(tenant):
    return {operation["state"] for operation in tenant.auditor.items("/v1/operations")}


@pytest.mark.matrix_except("https")
@pytest.mark.parametrize("scheme", ["https", "http"])
def test_reads_and_writes_use_a_tunnel(connect, make_server, make_proxy, tls, ca, scheme):
    server = make_server(tls if scheme == "https" else None)
    proxy = make_proxy(server.port)
    agent = connect(proxy, url=remote(server.url), options=f'ca_file = "{ca.file}"' * (scheme == "https"))
    assert [result(agent.read()), result(agent.create("k"))] == [200, 201]
    assert is_replay(agent.create("k")) and len(server.writes) == 1
    assert proxy.tunnels == {f"{REMOTE}:{server.port}"}
    for request in server.requests:
        assert request.path.startswith("/projects/ops/tickets")
        assert request.headers["host"] == f"{REMOTE}:{server.port}"
        assert request.headers["authorization"] == f"Bearer {SECRET}"
        assert "proxy-authorization" not in request.headers
    assert not shows_a_password(agent.gateway.log)


def test_the_upstream_is_verified_inside_the_tunnel(connect, make_server, make_proxy, tls, ca):
    server = make_server(tls)
    proxy = make_proxy(server.port)
    agent = connect(proxy, url=remote(server.url, INTERNAL[0]), options=f'ca_file = "{ca.file}"')
    response = agent.create()
    assert (result(response), server.requests) == (NOT_SENT, [])
    assert "certificate" in response.text and proxy.tunnels


def test_a_response_that_is_lost_in_the_tunnel_is_unknown(connect, upstream, make_proxy):
    agent = connect(make_proxy(upstream.port))
    upstream.script(DROP)
    assert [result(agent.create("k")) for _ in range(2)] == [UNKNOWN, UNKNOWN]
    assert len(upstream.writes) == 1


@pytest.mark.matrix
def test_the_token_endpoint_and_the_collector_use_the_proxy(
    connect, upstream, make_server, make_proxy, cleanup
):
    issuer, collector = make_server(), cleanup.enter_context(closing(Collector()))
    issuer.script(Reply(200, {"access_token": "access-1", "token_type": "Bearer"}))
    ports = (upstream.port, issuer.port, collector.port)
    proxy = make_proxy(*ports, authenticates=False)
    auth = f'type = "oauth2", token_url = "{remote(issuer.url)}", client_id = "bot", secret_file = "secret"'
    agent = connect(proxy, auth=f"{{ {auth} }}", env=exporter_env(remote(collector.url)))
    trace, headers = new_trace()
    assert result(agent.create(headers=headers)) == 201
    assert upstream.writes[0].headers["authorization"] == "Bearer access-1"
    wait_until("the spans arrive", lambda: collector.spans(trace), 20)
    assert proxy.tunnels == {f"{REMOTE}:{port}" for port in ports}


@pytest.mark.matrix
def test_a_refused_token_endpoint_names_the_setting(connect, upstream, make_server, make_proxy):
    url = remote(make_server().url)
    auth = f'{{ type = "oauth2", token_url = "{url}", client_id = "bot", secret_file = "secret" }}'
    response = connect(make_proxy(upstream.port), auth=auth).create()
    assert (result(response), upstream.requests) == (NOT_SENT, [])
    assert "proxy.exclude" in response.text


@pytest.mark.matrix_except("wrong password")
@pytest.mark.parametrize("fault", FAULTS)
def test_a_failed_tunnel_leaves_a_write_unsent(connect, upstream, make_proxy, tenant, fault):
    proxy = make_proxy(reserve_port() if fault == "refused port" else upstream.port)
    agent = connect(proxy, proxy.faulty_settings(fault))
    for response in (agent.read(), agent.create("k")):
        assert result(response) == NOT_SENT
        assert FAULTS[fault] in response.json()["detail"]
        assert fault != "refused port" or "403" in response.json()["detail"]
        assert not shows_a_password(response.text)
    assert upstream.connection_count == 0 and "unknown" not in states(tenant)

    settings = make_proxy(upstream.port).settings()
    agent.gateway.configure(tracker_config(remote(upstream.url), top=section(settings)))
    wait_until("the new proxy is used", lambda: agent.read().is_success, 15)
    assert (result(agent.create("k")), len(upstream.writes)) == (201, 1)
    assert not shows_a_password(agent.gateway.log)


def test_an_upstream_that_is_down_behind_the_proxy_costs_no_write(connect, make_proxy, tenant):
    port = reserve_port()
    response = connect(make_proxy(port), url=f"http://{REMOTE}:{port}").create()
    assert result(response) == NOT_SENT and "unknown" not in states(tenant)
    assert "proxy.exclude" in response.text


@pytest.mark.matrix
def test_a_server_that_is_not_a_proxy_names_the_setting(connect, upstream, make_server, make_proxy, tls):
    proxy, url = make_proxy(upstream.port), make_server(tls).url.replace("https:", "http:")
    response = connect(proxy, proxy.settings(url=url)).create()
    assert result(response) == NOT_SENT and "proxy.url" in response.text, response.text


@pytest.mark.matrix
def test_a_changed_password_and_a_removed_proxy_are_reloaded(connect, upstream, make_proxy):
    proxy, url = make_proxy(upstream.port), remote(upstream.url, INTERNAL[0])
    agent = connect(
        proxy, proxy.settings(password_file="password"), url=url, files={"password": WRONG_PASSWORD}
    )
    assert result(agent.read()) == NOT_SENT
    agent.gateway.write_file("password", PASSWORD)
    wait_until("the new password is used", lambda: agent.read().is_success, 15)
    proxy.close()
    assert result(agent.read()) == NOT_SENT
    agent.gateway.configure(tracker_config(url))
    wait_until("the upstream is called directly", lambda: agent.read().is_success, 15)


@pytest.mark.matrix_except("wildcard and address")
@pytest.mark.parametrize(
    ("exclude", "proxied"),
    [
        ([], {*INTERNAL, ADDRESS}),
        (["internal.test"], {"notinternal.test", ADDRESS}),
        ([".INTERNAL.test"], {"notinternal.test", ADDRESS}),
        (["*.internal.test", ADDRESS], {"notinternal.test"}),
        (["api.internal.test", "0.0.0.0/8"], {"internal.test", "notinternal.test"}),
        (["127.0.0.0/8", "::/0"], {*INTERNAL, ADDRESS}),
        (["*"], set()),
    ],
    ids=["none", "name", "dot", "wildcard and address", "subdomain and range", "other ranges", "all"],
)
def test_excluded_and_loopback_hosts_are_called_directly(
    make_gateway, tenant, upstream, make_proxy, exclude, proxied
):
    proxy, hosts = make_proxy(upstream.port), [*INTERNAL, ADDRESS, "localhost", "127.0.0.1"]
    route = '{ method = "GET", path = "/item", resource = "items/all/one" }'
    tables = (
        f'[upstreams.u{n}]\nmode = "explicit"\nurl = "{remote(upstream.url, host)}"\nroutes = [{route}]\n'
        for n, host in enumerate(hosts)
    )
    gateway = make_gateway(section(proxy.settings(exclude=exclude)) + "".join(tables), env=proxy.client_env)
    run = Run(tenant).acquire("items/all/**")
    assert {result(gateway.request(run.api, "GET", f"/u{n}/item")) for n in range(len(hosts))} == {200}
    assert proxy.tunnels == {f"{host}:{upstream.port}" for host in proxied}


def test_the_usual_proxy_variables_are_ignored(make_agent, connect, upstream, make_proxy):
    proxy = make_proxy(upstream.port, authenticates=False)
    env = dict.fromkeys(("HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy", "ALL_PROXY"), proxy.url)
    direct = make_agent(url=remote(upstream.url), env=proxy.client_env | env)
    assert (result(direct.read()), proxy.tunnels) == (NOT_SENT, set())
    assert result(connect(proxy, env={"NO_PROXY": "*", "no_proxy": "*"}).read()) == 200


@pytest.mark.matrix
def test_the_cluster_is_called_directly(connect, upstream, make_proxy, cluster):
    proxy = make_proxy(upstream.port)
    agent = connect(proxy, env={"RINGFENCE_URL": remote(cluster.urls[0], INTERNAL[0])})
    assert (result(agent.create()), proxy.tunnels) == (201, {f"{REMOTE}:{upstream.port}"})


@pytest.mark.parametrize("trusted", [True, False])
def test_an_https_proxy_is_verified_against_the_systems_cas(
    connect, make_server, make_proxy, tls, ca, cleanup, trusted
):
    server = make_server(tls)
    proxy = make_proxy(server.port)
    front = cleanup.enter_context(closing(TlsFront(tls, proxy.port)))
    env = {"SSL_CERT_FILE": str(ca.file)} if trusted else {}
    response = connect(proxy, proxy.settings(url=front.url), url=remote(server.url), env=env).create()
    assert (result(response), len(proxy.tunnels)) == ((201, 1) if trusted else (NOT_SENT, 0))
    assert trusted or ("proxy.url" in response.text and "certificate" in response.text), response.text


@pytest.mark.matrix_except("True")
@pytest.mark.parametrize("allowed", [True, False])
def test_ssh_uses_a_tunnel(make_gateway, make_proxy, tenant, tmp_path, cleanup, allowed):
    sshd = cleanup.enter_context(closing(Sshd(tmp_path / "sshd"))).start()
    proxy = make_proxy(sshd.port if allowed else reserve_port())
    config = f"""{section(proxy.settings())}
        [upstreams.web]
        mode = "explicit"
        url = "ssh://agent@{REMOTE}:{sshd.port}"
        auth = {{ type = "ssh_key", secret_file = "web.key" }}
        host_key = "{sshd.host_keys[0].public}"
        free_form.resource = "hosts/web"
    """
    gateway = make_gateway(config, {"web.key": sshd.client_key.private}, env=proxy.client_env)
    response = gateway.request(
        holder(tenant, "hosts/web/**").api, "POST", "/web/exec", {"command": "touch ran"}
    )
    assert (result(response), (sshd.home / "ran").exists()) == (200 if allowed else NOT_SENT, allowed)
    assert allowed or "proxy.exclude" in response.text, response.text
    assert proxy.tunnels == {f"{REMOTE}:{sshd.port}"} and "unknown" not in states(tenant)


@pytest.mark.matrix_except("sse legacy-True")
@pytest.mark.parametrize("allowed", [True, False])
@pytest.mark.parametrize("kind", first_in_ci("sse legacy", "json modern"))
def test_an_mcp_server_uses_a_tunnel(
    make_gateway, make_proxy, tenant, tmp_path, cleanup, tls, ca, kind, allowed
):
    server = cleanup.enter_context(closing(Mock(tmp_path / "mock", kind, tls)))
    port = server.http.server_port
    proxy = make_proxy(port if allowed else reserve_port())
    config = section(proxy.settings()) + remote(server.table(f'ca_file = "{ca.file}"'))
    gateway = make_gateway(config, env=proxy.client_env)
    response = (
        RawHost(f"{gateway.url}/notes/mcp", Run(tenant).api.token).initialized().call("write", path="a")
    )
    assert (code(response), len(server.calls)) == ((OK, 1) if allowed else ("busy", 0))
    assert allowed or "proxy.exclude" in text(response), response
    assert proxy.tunnels == {f"{REMOTE}:{port}"} and "unknown" not in states(tenant)
