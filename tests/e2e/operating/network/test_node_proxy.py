"""A node sends webhooks, sign-in calls and traces through the proxy."""

import pytest

from approvals.webhooks.support import freeze
from harness import reserve_port, wait_until
from harness.selection import first_in_ci

from .forward_proxy import FAULTS, REMOTE, shows_a_password
from .outbound import Destinations, signs_in, traced_read


@pytest.fixture
def destinations(tmp_path, cleanup, tls):
    return Destinations(tmp_path, cleanup, tls, REMOTE)


@pytest.fixture
def start(make_cluster, destinations, ca):
    def start(proxy, settings=None, env=None, ca_file=ca.file):
        cluster = make_cluster(1, config={"proxy": settings} if settings else {}, start=False)
        [node] = cluster.nodes
        destinations.configure(node, ca_file)
        node.env |= proxy.client_env | {"RINGFENCE_LOG": "info,ringfence=debug"} | (env or {})
        return cluster.start(), node

    return start


def assert_all_calls_arrive(cluster, destinations, proxy):
    [node] = cluster.nodes
    assert signs_in(node), node.log
    assert destinations.receiver.verify(destinations.receiver.wait_accepted(freeze(cluster, "default")))
    trace = traced_read(cluster)
    wait_until("the span arrives", lambda: destinations.collector.spans(trace), 20)
    assert proxy.tunnels == {f"{REMOTE}:{port}" for port in destinations.ports}


def test_webhooks_sign_in_and_traces_use_the_proxy(start, destinations, make_proxy):
    proxy = make_proxy(*destinations.ports)
    cluster, node = start(proxy, proxy.settings())
    assert_all_calls_arrive(cluster, destinations, proxy)
    assert {"/keys", "/token", "/userinfo"} <= {request.path for request in destinations.provider.requests}
    requests = (
        *destinations.receiver.deliveries,
        *destinations.provider.requests,
        *destinations.collector.requests,
    )
    assert not any("proxy-authorization" in request.headers for request in requests)
    assert not shows_a_password(node.log)


@pytest.mark.matrix
def test_the_proxy_and_the_ca_can_come_from_the_environment(start, destinations, make_proxy, ca):
    proxy = make_proxy(*destinations.ports)
    env = {f"RINGFENCE_PROXY_{key.upper()}": value for key, value in proxy.settings().items()}
    cluster, _ = start(proxy, env=env | {"SSL_CERT_FILE": str(ca.file)}, ca_file=None)
    assert_all_calls_arrive(cluster, destinations, proxy)


@pytest.mark.parametrize("fault", first_in_ci(*FAULTS))
def test_each_failed_call_is_logged_with_the_setting(start, destinations, make_proxy, fault):
    proxy = make_proxy(*([reserve_port()] if fault == "refused port" else destinations.ports))
    cluster, node = start(proxy, proxy.faulty_settings(fault))
    assert not signs_in(node)
    freeze(cluster, "default")
    traced_read(cluster)

    def is_logged(*words):
        lines = (line.lower() for line in node.log.splitlines() if FAULTS[fault] in line)
        return any(word in line for line in lines for word in words)

    for words in (["pager"], ["sign-in", "sign-on", "oidc"], ["span", "trace"]):
        wait_until(f"the failure of {words[0]} is logged", lambda words=words: is_logged(*words), 15)
    doctor = cluster.cli("doctor", check=False)
    assert doctor.returncode != 0 and FAULTS[fault] in doctor.stdout, doctor.stdout
    assert not destinations.were_called
    assert not shows_a_password(node.log + doctor.stdout + doctor.stderr)
    assert destinations.receiver.path not in node.log + doctor.stdout


@pytest.mark.matrix
def test_the_usual_proxy_variables_are_ignored(start, destinations, make_proxy):
    proxy = make_proxy(*destinations.ports, authenticates=False)
    names = ("HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy", "ALL_PROXY")
    cluster, node = start(proxy, env=dict.fromkeys(names, proxy.url))
    assert not signs_in(node)
    freeze(cluster, "default")
    traced_read(cluster)
    failing = 'ringfence_webhook_failing{webhook="pager"}'
    wait_until("the delivery fails", lambda: node.metric(failing), 15)
    assert node.stop() == 0
    assert (proxy.tunnels, destinations.were_called) == (set(), False)
