"""Approval of calls, admission of runs, and the emergency freeze."""

import re

import pytest

from approvals.tenant import Tenant, outcome
from harness import wait_until
from harness.gateway import DROP, Reply

from .http_support import APPROVAL, BODY, KEYS, PENDING, TICKETS, UNKNOWN, result

ADMISSION = {"scope": "ringfence/runs/**", "actions": ["admit"], "approval": "per_operation"}


def pending_approvals(tenant):
    return tenant.approver.call("GET", "/v1/approvals?state=pending")["items"]


@pytest.mark.parametrize(("options", "policy"), [("", "per_operation"), (APPROVAL, "none")])
def test_the_stricter_rule_requires_approval(make_agent, upstream, tenant, options, policy):
    tenant.set_rules({"scope": "tickets/**", "approval": policy})
    agent = make_agent(options, create='show = ["/title"]')
    assert result(agent.create("k")) == PENDING
    [approval] = pending_approvals(tenant)
    assert approval["command"]["title"] == BODY["title"]
    agent.approve(agent.create("k"))
    assert result(agent.create("k", BODY | {"unshown": 1})) == (422, "fingerprint_conflict")
    assert upstream.requests == []
    assert [result(response) for response in (agent.create("k"), agent.create(), agent.read())] == [
        201,
        PENDING,
        200,
    ]


def test_an_allowance_does_not_replace_the_approval_that_an_upstream_requires(make_agent, tenant):
    tenant.set_rules({"scope": "tickets/**", "approval": "per_run"})
    strict, lenient = make_agent(APPROVAL), make_agent()
    for agent, expected in ((strict, PENDING), (lenient, 201)):
        allowance = {"run": agent.run.id, "scopes": ["tickets/ops"], "actions": ["create"], "count": 1}
        tenant.approver.call("POST", "/v1/approvals", allowance)
        assert result(agent.create(headers={"If-Match": agent.read(TICKETS).headers["etag"]})) == expected


def test_an_attempt_without_effect_keeps_its_approval(make_agent, upstream):
    agent = make_agent(APPROVAL)
    agent.approve(agent.create("k"))
    upstream.script(Reply(429, headers={"Retry-After": "7"}), Reply(401))
    assert agent.create("k").headers["retry-after"] == "7"
    assert [result(agent.create("k")) for _ in range(2)] == [401, 201]


def test_a_queued_write_needs_an_approval_that_is_configured_later(make_agent, upstream):
    upstream.script(Reply(429))
    assert result(make_agent().create("k")) == 429
    agent = make_agent(APPROVAL)
    agent.approve(agent.create("k"))
    assert result(agent.create("k")) == 201


def test_an_approval_covers_one_version(make_agent, upstream):
    agent = make_agent(f'{APPROVAL}\nversion.source = "header"')
    for key, etag in (("changed", '"2"'), ("removed", None)):
        agent.approve(agent.update(key, '"1"'))
        assert agent.update(key, etag).is_client_error
    assert upstream.requests == []


def test_a_denial_reports_its_reason(make_agent, upstream, tenant):
    agent = make_agent(APPROVAL)
    approval = agent.operation(agent.create("k"))["approval"]
    tenant.approver.call("POST", f"/v1/approvals/{approval}/deny", {"reason": "wrong project"})
    response = agent.create("k")
    assert result(response) == (409, "approval_denied") and "wrong project" in response.text
    assert upstream.requests == []


def test_an_upstream_can_require_approval_of_reads(make_agent, upstream):
    agent = make_agent('approval = "every_call"')
    assert agent.read().is_client_error
    agent.approve(agent.read(key="k"))
    assert upstream.requests == []
    assert agent.read(key="k").json() == {"number": 1}


def test_a_new_run_does_nothing_until_it_is_admitted(make_agent, upstream, tenant):
    earlier = make_agent()
    tenant.set_rules(ADMISSION)
    agent = earlier.other(None, name="triage", allow=["tickets/ops/**"])
    assert result(agent.read()) == result(agent.create()) == PENDING
    lease = {"write_set": [{"scope": "tickets/ops", "mode": "optimistic"}]}
    assert outcome(agent.run.api.send("POST", "/v1/leases", lease)) == PENDING
    assert outcome(agent.run.try_claim(resource="tickets/ops")) == PENDING
    assert upstream.requests == []
    assert result(earlier.read()) == 200
    [approval] = pending_approvals(tenant)
    shown = approval["command"]
    assert (shown["name"], shown["allow"]) == ("triage", ["tickets/ops/**"])
    assert "orchestrator" in shown["created_by"]
    tenant.approve(approval | {"approval": approval["id"]})
    agent.run.acquire("tickets/ops")
    assert result(agent.create()) == 201


def test_a_run_cannot_admit_itself_and_ends_when_denied(make_agent, tenant):
    agent = make_agent()
    tenant.set_rules(ADMISSION)
    agent = agent.other(None)
    [approval], [operation] = pending_approvals(tenant), agent.operations()
    path = f"/v1/approvals/{approval['id']}"
    for caller in (agent.run.api, tenant.orchestrator):
        assert (
            caller.send("POST", f"{path}/approve", {"fingerprint": approval["fingerprint"]}).status_code
            == 403
        )
        assert caller.send("POST", f"/v1/operations/{operation['id']}/start", {}).is_client_error
    assert result(agent.read()) == PENDING
    tenant.approver.call("POST", f"{path}/deny", {"reason": "unexpected"})
    assert agent.read().status_code == 401
    agent.other(None).revoke()
    assert pending_approvals(tenant) == []


def test_a_freeze_stops_new_calls_of_one_tenant(make_agent, upstream, tenant, cluster, background):
    agent, neighbour, gate = make_agent(), make_agent(tenant=Tenant(cluster)), upstream.hold()
    running = background.submit(agent.create)
    upstream.wait_for(1)
    cluster.cli("gateway", "freeze", "--reason", "incident 7", token=tenant.admin.token)
    gate.set()
    assert result(running.result()) == 201
    for caller in (agent.run.api, tenant.orchestrator, agent.gateway.api):
        assert caller.send("POST", "/v1/gateway/freeze", {"frozen": False, "reason": "x"}).status_code == 403
    for response in (agent.create("k"), agent.read()):
        assert response.status_code == 403 and "incident 7" in response.text
    assert len(upstream.requests) == 1
    assert result(neighbour.create()) == 201
    assert "incident 7" in cluster.cli("gateway", "status", token=tenant.admin.token).stdout
    cluster.cli("gateway", "unfreeze", token=tenant.admin.token)
    assert result(agent.create("k")) == 201
    assert agent.wait_for_record("gateway.freeze")["reason"] == "incident 7"
    assert "admin" in agent.wait_for_record("gateway.unfreeze")["principal"]


def test_a_freeze_voids_pending_and_unused_approvals(make_agent, upstream, tenant, cluster):
    agent = make_agent(APPROVAL)
    agent.create("pending")
    agent.approve(agent.create("approved"))
    for command in ("freeze", "unfreeze"):
        cluster.cli("gateway", command, token=tenant.approver.token)
    assert pending_approvals(tenant) == []
    for key in ("pending", "approved"):
        assert result(agent.create(key)) in (PENDING, (409, "approval_expired"))
    assert upstream.requests == []


def test_a_write_is_not_resent_once_policy_requires_an_approval(make_agent, upstream, tenant):
    agent = make_agent(KEYS)
    upstream.script(DROP, DROP, DROP)
    assert result(agent.create("k")) == UNKNOWN
    tenant.set_rules({"scope": "tickets/**", "approval": "per_operation"})
    assert (result(agent.create("k")), len(upstream.writes)) == (UNKNOWN, 3)
    tenant.set_rules()
    assert result(agent.create("k")) == 201


def test_a_write_is_not_resent_under_the_allowance_of_another_run(make_agent, upstream, tenant):
    tenant.set_rules({"scope": "tickets/**", "approval": "per_run"})
    agent = make_agent(KEYS)
    allowance = {"run": agent.run.id, "scopes": ["tickets/ops"], "actions": ["create"], "count": 1}
    tenant.approver.call("POST", "/v1/approvals", allowance)
    headers = {"If-Match": agent.read(TICKETS).headers["etag"]}
    upstream.script(DROP, DROP, DROP)
    assert result(agent.create("k", headers=headers)) == UNKNOWN
    assert (result(agent.other().create("k", headers=headers)), len(upstream.writes)) == (UNKNOWN, 3)
    assert result(agent.create("k", headers=headers)) == 201


def test_a_write_with_a_business_key_can_be_revised_after_a_stale_version(make_agent):
    agent = make_agent(APPROVAL, create='business_key = "{/title}"')
    stale = {"If-Match": agent.read(TICKETS).headers["etag"]}
    make_agent().create().raise_for_status()
    agent.approve(agent.create("first", headers=stale))
    assert result(agent.create("first", headers=stale)) == (412, "stale_version")
    current = {"If-Match": agent.read(TICKETS).headers["etag"]}
    agent.approve(agent.create("second", headers=current))
    assert result(agent.create("second", headers=current)) == 201


def test_a_pending_write_reports_its_generated_key(make_agent):
    agent = make_agent(APPROVAL, create="key_optional = true")
    response = agent.create("")
    agent.approve(response)
    assert result(agent.create(re.search(r"Idempotency-Key: (.+?)\)", response.text)[1])) == 201


def test_lease_exec_waits_for_admission(cluster, tenant, background):
    tenant.set_rules(ADMISSION)
    command = ("lease", "exec", "--scope", "tickets/ops", "--", "echo", "admitted")
    running = background.submit(cluster.cli, *command, token=tenant.orchestrator.token)
    [approval] = wait_until("the run is held", lambda: pending_approvals(tenant))
    wait_until("it is rejected", lambda: "approval_pending" in tenant.auditor.send("GET", "/v1/audit").text)
    tenant.approve(approval | {"approval": approval["id"]})
    assert running.result().stdout == "admitted\n"
