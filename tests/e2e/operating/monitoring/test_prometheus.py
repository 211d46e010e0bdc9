"""Prometheus, with the files from `cluster init`, monitors a TLS cluster and a gateway."""

import json
import re
import ssl
import uuid
from contextlib import ExitStack, closing
from types import SimpleNamespace

import httpx
import pytest
import yaml

from approvals.webhooks.receiver import Receiver
from docs.pages import blocks
from gateway.http_support import TICKETS, tracker_config
from gateway.real.support import program
from harness import Process, reserve_node_ports, reserve_port, wait_until
from harness.api import HTTP
from harness.gateway import MockUpstream
from harness.node import toml_value

from .shipped import DIRECTORY, dashboard, queries


@pytest.fixture(scope="module")
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    return tmp_path_factory.mktemp("monitoring")


@pytest.fixture(scope="module")
def start(stack, directory):
    def start(name, *command, **options):
        process = Process(command, directory / name, cwd=directory, **options)
        stack.callback(process.kill)
        return process

    return start


@pytest.fixture(scope="module")
def nodes(stack, directory, binaries, start):
    """The processes by API address. They have a webhook, and the directory has the profile `tenant`."""
    addresses = {number: f"127.0.0.1:{reserve_node_ports()}" for number in (1, 2, 3)}
    binaries.cli(
        "cluster", "init", "--dir", directory / "prod", *(f"--node={n}={a}" for n, a in addresses.items())
    )
    webhook = stack.enter_context(closing(Receiver("pager", directory))).start().config()
    processes = {}
    for number, address in addresses.items():
        config = directory / f"prod/node-{number}/node.toml"
        config.write_text(f"webhooks = {toml_value([webhook])}\n{config.read_text()}")
        processes[address] = start(f"node-{number}", binaries.ringfence, "serve", "--config", config)
    operator = {"RINGFENCE_DIR": str(directory / "prod/client")}
    binaries.cli("tenant", "create", "default", "--dir", directory / "tenant", env=operator)
    binaries.cli("cluster", "backup", directory / "backup", env=operator)
    return processes


@pytest.fixture(scope="module")
def gateway(stack, directory, binaries, start, nodes):
    """The address of a gateway that holds each write for approval. It uses the certificate of node 1."""
    address = f"127.0.0.1:{reserve_port()}"
    upstream = stack.enter_context(closing(MockUpstream()))
    tls = {"cert_file": "prod/node-1/node.pem", "key_file": "prod/node-1/node-key.pem"}
    top = f'listen = "{address}"\ntls = {toml_value(tls)}'
    (directory / "secret").write_text("the-upstream-credential")
    (directory / "gateway.toml").write_text(tracker_config(upstream.url, 'approval = "writes"', top=top))
    start("gateway", binaries.ringfence, "gateway", env={"RINGFENCE_DIR": str(directory / "tenant")})
    return address


@pytest.fixture(scope="module")
def prometheus(directory, start, nodes, gateway):
    """A function that calls the HTTP API. Only the intervals and delays differ from the shipped files."""
    files = directory / "prod/monitoring"
    config = yaml.safe_load((files / "prometheus.yml").read_text())
    config["global"] = {"scrape_interval": "500ms", "evaluation_interval": "500ms"}
    [job] = yaml.safe_load(blocks("operating/gateway.md", "yaml")[0])
    job["static_configs"][0]["targets"] = [gateway]
    (files / job["tls_config"]["ca_file"]).write_bytes((files / "ca.pem").read_bytes())
    config["scrape_configs"].append(job)
    (files / "test.yml").write_text(yaml.safe_dump(config))
    rules = (files / "alerts.yml").read_text()
    assert rules == (DIRECTORY / "alerts.yml").read_text(), "the binary embeds other rules; rebuild it"
    (files / "alerts.yml").write_text(re.sub(r"(?m)^( +for:) 1m$", r"\1 1s", rules))

    address = f"127.0.0.1:{reserve_port()}"
    flags = [f"--config.file={files}/test.yml", f"--web.listen-address={address}", "--storage.tsdb.path=tsdb"]
    server = start("prometheus", program("prometheus", "prometheus"), *flags)

    def call(path, **parameters):
        response = HTTP.get(f"http://{address}/api/v1/{path}", params=parameters)
        assert response.is_success, f"{parameters}: {response.text}"
        return response.json()["data"]

    def is_ready():
        assert server.running, server.stderr
        return HTTP.get(f"http://{address}/-/ready").is_success

    wait_until("Prometheus is ready", is_ready)
    wait_until("all targets are up", lambda: len(call("query", query="up == 1")["result"]) == 4)
    return call


@pytest.fixture(scope="module")
def workload(stack, directory, nodes, gateway):
    """A function that queues behind a lease, sends an approved write through the gateway, and runs a job."""
    tls = ssl.create_default_context(cafile=directory / "tenant/ca.pem")
    client = stack.enter_context(httpx.Client(verify=tls, trust_env=False, timeout=30))
    tokens = SimpleNamespace(
        **{file.stem: file.read_text().strip() for file in directory.glob("tenant/*.token")}
    )

    def send(token, method, path, body=None, address=None, key=None):
        headers = {"Authorization": f"Bearer {token}", "Idempotency-Key": key or str(uuid.uuid4())}
        url = f"https://{address or next(iter(nodes))}{path}"

        def attempt():
            response = client.request(method, url, headers=headers, json=body)
            return response.status_code != 503 and response

        return wait_until(f"{method} {path} is served", attempt)

    def run():
        holder, waiter = (
            send(tokens.orchestrator, "POST", "/v1/runs", {"name": name}).json() for name in "ab"
        )
        request = {"write_set": [{"scope": "tickets/ops/**", "mode": "exclusive"}], "ttl_ms": 60_000}
        lease = send(holder["token"], "POST", "/v1/leases", request).json()
        assert send(waiter["token"], "POST", "/v1/leases", {**request, "wait_ms": 100}).status_code == 409
        write = (holder["token"], "POST", TICKETS, {"title": "disk full"}, gateway, str(uuid.uuid4()))
        pending = send(*write)
        operation_id = pending.headers.get("ringfence-operation") or pending.json()["operation"]
        operation = send(tokens.auditor, "GET", f"/v1/operations/{operation_id}").json()
        approval = {"fingerprint": operation["fingerprint"]}
        send(tokens.approver, "POST", f"/v1/approvals/{operation['approval']}/approve", approval)
        assert send(*write).status_code == 201
        assert send(holder["token"], "DELETE", f"/v1/leases/{lease['id']}").is_success

        job = {"job": holder["id"], "write_set": request["write_set"], "strict": True}
        path = f"/v1/assignments/{send(tokens.orchestrator, 'POST', '/v1/assignments', job).json()['id']}"
        worker = send(tokens.orchestrator, "POST", f"{path}/take", {"strict": True}).json()
        assert send(worker["token"], "POST", f"{path}/finish", {}).is_success

    return run


def firing(prometheus):
    alerts = (alert for alert in prometheus("alerts")["alerts"] if alert["state"] == "firing")
    return {(alert["labels"]["alertname"], alert["labels"].get("instance")): alert for alert in alerts}


def test_every_dashboard_query_returns_data(directory, prometheus, workload):
    assert json.loads((directory / "prod/monitoring/dashboard.json").read_text()) == dashboard()
    variables = {"$__rate_interval": "1m"}
    for variable in dashboard()["templating"]["list"]:
        if variable["type"] == "query":
            selector, label = re.fullmatch(r"label_values\((.+), (\w+)\)", variable["query"]).groups()
            assert prometheus(f"label/{label}/values", **{"match[]": selector})
            variables[f"${variable['name']}"] = variable["allValue"]
    empty = [re.sub(r"\$\w+", lambda name: variables[name[0]], query) for query in queries()]

    def has_data(query):
        return any(sample["value"][1] != "NaN" for sample in prometheus("query", query=query)["result"])

    def all_have_data():
        workload()
        empty[:] = [query for query in empty if not has_data(query)]
        return not empty

    try:
        wait_until("every query returns data", all_have_data, timeout_s=30)
    finally:
        assert not empty


def test_stopping_nodes_fires_their_alerts(prometheus, nodes):
    def names():
        # Free space depends on the machine.
        return {key for key in firing(prometheus) if key[0] != "RingfenceDiskFilling"}

    def are_healthy():
        return all(
            rule["health"] == "ok" for group in prometheus("rules")["groups"] for rule in group["rules"]
        )

    wait_until("every rule evaluates", are_healthy)
    wait_until("no alert fires", lambda: not names())

    _, second, third = nodes
    nodes[third].stop()
    wait_until("only the node's alert fires", lambda: names() == {("RingfenceNodeDown", third)})
    assert firing(prometheus)["RingfenceNodeDown", third]["annotations"] == {
        "summary": f"Node {third} is down or unreachable.",
        "runbook_url": "docs/operating/runbook.md#ringfencenodedown",
    }

    nodes[second].kill()
    wait_until("the quorum alert fires", lambda: ("RingfenceQuorumLost", None) in names())
