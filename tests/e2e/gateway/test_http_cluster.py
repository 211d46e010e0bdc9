"""The rules that the cluster applies to gateway operations."""

import httpx
import pytest

from approvals.tenant import Run, Tenant
from harness import holds_for, wait_until
from harness.gateway import DROP, Reply

from .http_support import APPROVAL, IN_PROGRESS, TICKETS, UNKNOWN, is_replay, result

NO_WAIT = "limits.wait_ms = 0"


def test_only_the_attempt_that_started_a_write_reports_it(make_agent, upstream, background, tenant, cluster):
    agent, gate = make_agent(), upstream.hold()
    pending = background.submit(agent.create)
    upstream.wait_for(1)
    [operation] = agent.operations()
    failed = {"state": "failed"}
    verbs = {
        "complete": failed,
        "unknown": {},
        "start": {},
        "cancel": {},
        "resolve": failed | {"evidence": "none"},
    }
    for caller in (agent.run.api, tenant.orchestrator, tenant.target, agent.gateway.api):
        for verb, body in verbs.items():
            assert caller.send("POST", f"/v1/operations/{operation['id']}/{verb}", body).status_code in (
                403,
                409,
            ), verb
    report = {"operation": operation["id"], "resource": "tickets/ops", "outcome": "failed", "result": {}}
    for caller, status in (
        (agent.run.api, 403),
        (tenant.target, 403),
        (agent.gateway.api, 409),
        (cluster.role("gateway"), 404),
    ):
        for attempt in (1, None):
            assert (
                caller.send("POST", "/v1/gateway/report", report | {"attempt": attempt}).status_code == status
            )
    assert tenant.state(operation) == "running"
    gate.set()
    assert result(pending.result()) == 201


def test_a_run_cannot_settle_its_unknown_write(make_agent, upstream, tenant):
    agent = make_agent()
    upstream.script(DROP)
    operation = agent.operation(agent.create())
    for verb, body in (
        ("complete", {"state": "failed"}),
        ("resolve", {"state": "failed", "evidence": "none"}),
        ("cancel", {}),
    ):
        assert agent.run.post(operation, verb, **body).status_code in (403, 409), verb
    assert tenant.state(operation) == "unknown"


@pytest.mark.parametrize(
    ("end", "status", "state"), [("revoke", 201, "succeeded"), ("release", 400, "failed")]
)
def test_a_write_outlives_its_lease_and_blocks_the_successor(
    make_agent, upstream, background, end, status, state
):
    agent, gate = make_agent(top=NO_WAIT), upstream.hold(status)
    pending = background.submit(agent.create)
    upstream.wait_for(1)
    getattr(agent, end)()
    successor = agent.other()
    assert result(successor.create("next")) in (IN_PROGRESS, UNKNOWN)
    gate.set()
    assert (result(pending.result()), agent.operation(pending.result())["state"]) == (status, state)
    assert result(successor.create("next")) == 201


@pytest.mark.parametrize("first", ["create", "update"], ids=["parent", "child"])
def test_a_running_write_blocks_exactly_the_overlapping_ones(make_agent, upstream, background, first):
    agent, gate = make_agent(top=NO_WAIT), upstream.hold()
    pending = background.submit(getattr(agent, first), "k")
    upstream.wait_for(1)
    for response in (agent.create(), agent.update(), getattr(agent, first)("k")):
        assert result(response) == IN_PROGRESS
    assert len(upstream.requests) == 1
    assert result(agent.update(path=f"{TICKETS}/10")) == (200 if first == "update" else IN_PROGRESS)
    assert result(agent.other("tickets/ops-2/1").update(path="/tracker/projects/ops-2/tickets/1")) == 200
    gate.set()
    pending.result()
    assert result(agent.update()) == 200


def test_a_write_waits_for_a_running_one(make_agent, upstream, background):
    agent, gate = make_agent(top="limits.wait_ms = 25000"), upstream.hold()
    background.submit(agent.create)
    upstream.wait_for(1)
    waiting = background.submit(agent.update)
    agent.wait_for_state("queued")
    holds_for("the second write waits", lambda: len(upstream.requests) == 1, 0.2)
    gate.set()
    assert result(waiting.result()) == 200


def test_a_queued_write_of_an_ended_run_does_not_block(make_agent, upstream, tenant):
    tenant.set_rules({"scope": "tickets/**", "one_at_a_time": True})
    agent = make_agent(create='business_key = "{/title}"')
    upstream.script(Reply(429))
    assert result(agent.create()) == 429
    agent.revoke()
    assert result(agent.other().create()) == 201


def test_only_owner_approver_and_auditor_see_command_and_result(make_agent, upstream, tenant, cluster):
    agent, body = (
        make_agent(APPROVAL, create='show = ["/title"]'),
        {"title": "shown-text", "note": "unshown-text"},
    )
    agent.approve(agent.create("k", body))
    upstream.script(Reply(201, b"result-text"))
    operation = agent.operation(agent.create("k", body))
    path = f"/v1/operations/{operation['id']}"
    for reader in (agent.run.api, tenant.orchestrator, tenant.approver, tenant.auditor):
        text = reader.send("GET", path).text
        assert "shown-text" in text and "result-text" in text and "unshown-text" not in text
    tenant.orchestrator = cluster.role("orchestrator", "stranger", tenant.name)
    paths = [
        path,
        "/v1/operations",
        "/v1/approvals",
        f"/v1/approvals/{operation['approval']}",
        f"/v1/runs/{agent.run.id}/journal",
        "/v1/resources/tickets/ops",
        "/v1/audit",
    ]
    for reader in (Run(tenant).api, tenant.orchestrator, tenant.target, tenant.admin):
        for path in paths:
            assert "-text" not in reader.send("GET", path).text, path


@pytest.mark.parametrize(
    ("resolved", "status", "exit_code"), [("failed", 201, 1), ("succeeded", 400, 1), ("succeeded", 201, 0)]
)
def test_reconcile_compares_a_resolution_with_the_late_result(
    make_agent, upstream, background, cluster, resolved, status, exit_code
):
    agent, gate = make_agent(), upstream.hold(status)
    pending = background.submit(agent.create)
    upstream.wait_for(1)
    agent.revoke()
    operation = agent.wait_for_state("unknown")
    agent.resolve(operation, resolved)
    gate.set()
    pending.result()
    assert agent.wait_for_record("operation.complete")["status"] == status
    report = cluster.cli("audit", "reconcile", token=agent.tenant.auditor.token, check=False)
    assert (report.returncode, operation["id"] in report.stdout) == (exit_code, bool(exit_code))


def test_an_unknown_write_and_a_replay_survive_a_restart(make_agent, make_cluster, upstream):
    cluster = make_cluster(1)
    agent = make_agent(tenant=Tenant(cluster))
    upstream.script(Reply(201), DROP)
    agent.create("done")
    agent.update("lost")
    cluster.nodes[0].kill()
    cluster.start()
    assert is_replay(agent.create("done"))
    assert result(agent.update("lost")) == result(agent.create()) == UNKNOWN
    assert len(upstream.requests) == 2


@pytest.mark.long
def test_nothing_is_sent_without_a_quorum(make_agent, make_cluster, upstream, background, cleanup):
    cluster = make_cluster(3)
    agent = make_agent(tenant=Tenant(cluster))
    agent.gateway.client = cleanup.enter_context(httpx.Client(timeout=120, trust_env=False))
    followers = cluster.followers()
    for node in followers:
        node.kill()
    calls = [background.submit(agent.create, "k"), background.submit(agent.read)]
    assert [call.result().status_code for call in calls] == [503, 503]
    assert [agent.gateway.get(path).status_code for path in ("/healthz", "/readyz")] == [200, 503]
    assert upstream.requests == []
    followers[0].start().wait_ready()
    wait_until("the write succeeds", lambda: agent.create("k").is_success)
    assert len(upstream.requests) == 1
