"""`doctor` compares the gateways with the cluster and with each other, and reports unknown outcomes."""

import pytest

from approvals.rules.tenant import Run, Tenant
from gateway.http_support import APPROVAL, result
from harness import reserve_port, wait_until
from harness.gateway import DROP, Reply

from .clock import shifted
from .doctor import Doctor
from .metrics import metric


@pytest.fixture
def doctor(cluster, tenant):
    return Doctor.of(cluster, RINGFENCE_TOKEN=tenant.auditor.token)


def wait_for_reports(tenant, count=1):
    wait_until(
        "the replicas report", lambda: len(tenant.auditor.call("GET", "/v1/gateways")["items"]) == count
    )


@pytest.mark.long
def test_an_invalid_configuration_fails_for_its_tenant_until_it_is_corrected(make_agent, doctor, cluster):
    gateway = make_agent().gateway
    valid = gateway.config_file.read_text()
    gateway.configure(valid + "typo = 1")
    doctor.wait("gateways", "fail", "configuration", gateway.url)
    stranger = Doctor.of(cluster, RINGFENCE_TOKEN=Tenant(cluster).auditor.token)
    assert gateway.url not in str(stranger.findings("gateways"))
    gateway.configure(valid)
    doctor.wait("gateways", "ok")


@pytest.mark.long
def test_replicas_with_different_upstreams_warn_until_one_stops(make_agent, doctor):
    make_agent()
    odd = make_agent(APPROVAL).gateway
    doctor.wait("gateways", "warn", "tracker")
    odd.process.stop()
    doctor.wait("gateways", "ok")


@pytest.mark.long
def test_replicas_with_different_versions_warn(make_agent, tenant, doctor):
    gateway = make_agent().gateway
    wait_for_reports(tenant)
    [report] = tenant.auditor.call("GET", "/v1/gateways")["items"]
    doctor.wait("gateways", "ok")
    condition = {"place": "twin", "nodes": [], "authorities": [], "faults": [], "is_stopping": False}
    twin = report | {"id": "twin", "version": "9.9.9", "condition": condition}
    gateway.api.call("POST", "/v1/gateways", twin)
    doctor.wait("gateways", "warn", "their version")


@pytest.mark.long
def test_a_gateway_that_lists_a_former_member_warns(make_agent, cluster, doctor):
    former = f"http://127.0.0.1:{reserve_port()}"
    make_agent(env={"RINGFENCE_URL": f"{cluster.urls[0]},{former}"})
    doctor.wait("gateways", "warn", former)


@pytest.mark.long
def test_a_gateway_that_knows_the_nodes_by_another_name_passes(make_agent, cluster, tenant, doctor):
    make_agent(env={"RINGFENCE_URL": cluster.urls[0].replace("127.0.0.1", "localhost")})
    wait_for_reports(tenant)
    doctor.wait("gateways", "ok")


@pytest.mark.long
def test_a_gateways_wrong_clock_fails(make_agent, doctor):
    gateway = make_agent(env=shifted(600)).gateway
    doctor.wait("clocks", "fail", "gateway")
    gateway.process.stop()
    doctor.wait("clocks", "ok")


@pytest.mark.long
def test_only_a_replica_that_vanished_is_missed(make_agent, tenant, doctor):
    stopped, restarted, killed = (make_agent().gateway for _ in range(3))
    wait_for_reports(tenant, 3)
    stopped.process.stop()
    restarted.kill()
    restarted.start()
    killed.kill()
    report = doctor.wait("gateways", "warn", killed.url, timeout_s=120)
    assert stopped.url not in report and restarted.url not in report
    killed.start()
    doctor.wait("gateways", "ok")


def test_an_unknown_outcome_fails_until_it_is_resolved(own, node):
    tenant, other = Tenant(own.start()), Tenant(own)
    concerned = [Doctor.of(own), Doctor.of(own, RINGFENCE_TOKEN=tenant.auditor.token)]
    assert metric(node, "operations_unknown") == 0
    operation = Run(tenant).lose_outcome("ledger/1")
    for doctor in concerned:
        doctor.wait("operations", "fail", "unknown")
    Doctor.of(own, RINGFENCE_TOKEN=other.auditor.token).wait("operations", "ok")

    body = {"state": "failed", "evidence": "checked"}
    tenant.approver.call("POST", f"/v1/operations/{operation['id']}/resolve", body)
    for doctor in concerned:
        doctor.wait("operations", "ok")


def test_requests_are_counted_from_zero_by_kind_and_outcome(make_agent, upstream):
    agent = make_agent()

    def counts(kind):
        labels = {"upstream": "tracker", "kind": kind}
        outcomes = ("ok", "rejected", "failed")
        return [metric(agent.gateway, "gateway_requests_total", outcome=each, **labels) for each in outcomes]

    assert counts("read") == counts("write") == [0, 0, 0]
    assert [result(agent.read()), result(agent.create())] == [200, 201]
    agent.other(None).create()
    upstream.default = Reply(500)
    agent.read()
    upstream.default = DROP
    agent.create()
    assert (counts("read"), counts("write")) == ([1, 0, 1], [1, 1, 1])
