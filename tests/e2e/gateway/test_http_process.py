"""Health checks, metrics, logs, TLS, reload and shutdown."""

import os
import signal
import ssl
import subprocess
from contextlib import closing

import httpx
import pytest

from harness import wait_until
from harness.api import HTTP
from harness.gateway import MockUpstream

from .http_support import IN_PROGRESS, SECRET, TICKET, UNKNOWN, result, tracker_config


def certificate(directory, name, address="127.0.0.1"):
    """Write a self-signed certificate, and return its file and that of its key."""
    cert, key = directory / f"{name}.crt", directory / f"{name}.key"
    command = f"""openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name}
        -addext subjectAltName=IP:{address} -addext basicConstraints=critical,CA:FALSE"""
    subprocess.run([*command.split(), "-out", cert, "-keyout", key], check=True, capture_output=True)
    return cert, key


def test_health_checks_and_metrics(make_agent):
    agent = make_agent()
    assert agent.gateway.get("/healthz").is_success and agent.gateway.get("/readyz").is_success
    for _ in range(2):
        agent.create("k")
    agent.read("/unconfigured/path")
    metrics = agent.gateway.get("/metrics").text
    assert 'ringfence_gateway_attempts_total{upstream="tracker",outcome="succeeded"} 1\n' in metrics
    assert 'ringfence_gateway_request_seconds_count{upstream="tracker",status="201"} 2\n' in metrics
    assert "unconfigured" not in metrics


def test_a_token_of_another_role_is_not_blamed_on_the_agent(make_agent, tenant):
    response = make_agent(env={"RINGFENCE_TOKEN": tenant.target.token}).create()
    assert response.status_code == 503 and "role `gateway`" in response.text


def test_a_gateway_with_a_token_of_another_role_is_not_ready(make_agent, tenant):
    assert make_agent(env={"RINGFENCE_TOKEN": tenant.target.token}).gateway.get("/readyz").status_code == 503


def test_the_listener_serves_tls_and_reloads_its_certificate(make_agent, tmp_path):
    cert, key = certificate(tmp_path, "listener")
    agent = make_agent(top=f'tls = {{ cert_file = "{cert}", key_file = "{key}" }}')
    assert agent.gateway.url.startswith("https://")
    with pytest.raises(httpx.TransportError):
        HTTP.get(agent.gateway.url.replace("https", "http"))
    for _ in range(2):
        with httpx.Client(
            verify=ssl.create_default_context(cafile=cert), trust_env=False
        ) as agent.gateway.client:
            wait_until("the certificate is served", lambda: agent.create().is_success)
        certificate(tmp_path, "listener")


@pytest.mark.parametrize(
    ("address", "trusted", "status"),
    [("127.0.0.1", True, 200), ("127.0.0.1", False, 503), ("127.0.0.2", True, 503)],
    ids=["valid", "untrusted", "wrong name"],
)
def test_the_certificate_of_the_upstream_is_verified(make_agent, tmp_path, address, trusted, status):
    cert, key = certificate(tmp_path, "upstream", address)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(cert, key)
    with closing(MockUpstream(context)) as upstream:
        agent = make_agent(f'ca_file = "{cert}"' if trusted else "", url=upstream.url)
        assert agent.update().status_code == agent.read().status_code == status
        assert bool(upstream.requests) == (status == 200)


def test_a_reload_keeps_running_writes_and_ignores_an_invalid_file(make_agent, upstream, background):
    agent, gate = make_agent(), upstream.hold()
    gateway, running = agent.gateway, background.submit(agent.create)
    upstream.wait_for(1)
    gateway.configure("misspelled = 1")
    os.kill(gateway.process.pid, signal.SIGHUP)
    wait_until(
        "the error is reported", lambda: "\nringfence_gateway_config_valid 0" in gateway.get("/metrics").text
    )
    assert "misspelled" in gateway.log
    assert result(agent.read()) == 200
    gateway.configure(tracker_config(upstream.url, 'query = ["new"]'))
    wait_until("the change applies", lambda: agent.read(f"{TICKET}?new=1").is_success)
    assert "\nringfence_gateway_config_valid 1" in gateway.get("/metrics").text
    gate.set()
    assert result(running.result()) == 201


def test_a_shutdown_refuses_connections_and_finishes_running_writes(make_agent, upstream, background):
    agent, gate = make_agent(), upstream.hold()
    running = background.submit(agent.create)
    upstream.wait_for(1)
    stopping = background.submit(agent.gateway.process.stop)
    wait_until(
        "connections are refused",
        lambda: isinstance(background.submit(agent.gateway.get, "/readyz").exception(), httpx.ConnectError),
    )
    gate.set()
    assert (result(running.result()), stopping.result()) == (201, 0)
    assert agent.operation(running.result())["state"] == "succeeded"


def test_a_write_that_outlasts_the_drain_still_blocks_its_resource(make_agent, upstream, background):
    agent = make_agent(top="limits = { drain_ms = 100, wait_ms = 0 }")
    upstream.hold()
    running = background.submit(agent.create, "k")
    upstream.wait_for(1)
    agent.gateway.process.stop()
    assert isinstance(running.exception(), httpx.TransportError)
    agent.gateway.start()
    assert {result(agent.create("k")), result(agent.update())} <= {IN_PROGRESS, UNKNOWN}
    assert len(upstream.requests) == 1


def test_a_missing_secret_costs_nothing(make_agent, upstream):
    agent = make_agent()
    (agent.gateway.directory / "secret").unlink()
    assert (agent.create("k").status_code, upstream.requests) == (503, [])
    agent.gateway.write_file("secret", SECRET)
    assert result(agent.create("k")) == 201


@pytest.mark.matrix
def test_a_dropped_header_is_logged_once_for_each_upstream(make_agent, upstream):
    second = f"""
        [upstreams.wiki]
        mode = "explicit"
        url = "{upstream.url}"
        routes = [{{ method = "GET", path = "/pages", resource = "wiki/pages" }}]"""
    agent, headers = make_agent(top=second), {"X-Zone": "private-value"}
    for _ in range(2):
        for response in (agent.read(headers=headers), agent.create(headers=headers)):
            assert response.is_success
        assert agent.read("/wiki/pages", headers=headers).is_success
    lines = [line for line in agent.gateway.log.splitlines() if "x-zone" in line]
    assert [("tracker" in line, "wiki" in line) for line in lines] == [(True, False), (False, True)]
    assert "private-value" not in agent.gateway.log
