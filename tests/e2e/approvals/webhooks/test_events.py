"""The events, their JSON payloads and their signatures."""

import json
import time
import uuid
from dataclasses import replace
from datetime import datetime

import pytest
from standardwebhooks import WebhookVerificationError

from approvals.rules.tenant import ARTIFACT, RELEASE, Run
from docs.pages import blocks

from .support import CONSOLE, FILTERED_TENANT, freeze, request_approval, wait_idle

BREAK_GLASS = {"break_glass": {"reason": "outage"}}


def payload(receiver, text, event):
    delivery = receiver.wait_accepted(text)
    message = receiver.verify(delivery)
    assert (message["type"], delivery.headers["content-type"]) == (event, "application/json")
    assert datetime.fromisoformat(message["timestamp"]).timestamp() == pytest.approx(time.time(), abs=60)
    return message["data"]


def test_a_pending_approval(tenant, receiver):
    run = Run(tenant, name="roll-out").acquire()
    operation = run.claim()
    approval = tenant.approver.call("GET", f"/v1/approvals/{operation['approval']}")
    expected = {
        "tenant": tenant.name,
        "url": f"{CONSOLE}/ui/approvals/{approval['id']}",
        "principal": "orchestrator:orchestrator",
        "run": run.id,
        "run_name": "roll-out",
        "resources": [RELEASE],
        "action": "deploy",
        "approval": approval["id"],
        "operation": operation["id"],
        "effect": approval["effect"],
        "command": ARTIFACT,
    }
    data = payload(receiver, approval["id"], "approval.pending")
    assert {name: data.get(name) for name in expected} == expected
    assert data["expires_at"]


def test_a_run_that_awaits_admission(tenant, receiver):
    tenant.set_rules({"scope": "ringfence/runs/**", "actions": ["admit"], "approval": "per_operation"})
    Run(tenant)
    [approval] = tenant.approver.items("/v1/approvals")
    assert payload(receiver, approval["id"], "approval.pending")["action"] == "admit"


def test_an_approval_that_is_requested_again(tenant, receiver):
    run, key = Run(tenant).acquire(), str(uuid.uuid4())
    first = run.claim(key, expected_version="1")["approval"]
    second = run.claim(key, expected_version="2")["approval"]
    assert first != second
    assert payload(receiver, second, "approval.pending")["approval"] == second


def test_an_outcome_that_is_reported_as_unknown(tenant, receiver):
    operation = Run(tenant).lose_outcome("orders/7")
    data = payload(receiver, operation["id"], "operation.unknown")
    assert (data["url"], data["resources"]) == (f"{CONSOLE}/ui/operations/{operation['id']}", ["orders/7"])


def test_an_outcome_that_becomes_unknown_when_the_lease_ends(tenant, receiver):
    run = Run(tenant).acquire("orders/7")
    operation = run.claim(resource="orders/7", action="write")
    run.start(operation)
    tenant.admin.call("POST", f"/v1/runs/{run.id}/revoke", {"reason": "stuck"})
    assert payload(receiver, operation["id"], "operation.unknown")["tenant"] == tenant.name


@pytest.mark.parametrize("holders", [0, 2])
def test_break_glass_sends_one_message(cluster, tenant, receiver, holders):
    for number in range(holders):
        Run(tenant).api.acquire(f"shop/orders/{number}")
    lease = tenant.admin.acquire("shop/orders/**", **BREAK_GLASS)
    data = payload(receiver, lease["id"], "lease.break_glass")
    assert (data["principal"], data["reason"], data["fence"]) == ("admin:admin", "outage", lease["fence"])
    assert (data["url"], data["resources"]) == (f"{CONSOLE}/ui/leases/{lease['id']}", ["shop/orders/**"])
    receiver.wait_accepted(freeze(cluster, "later"))
    wait_idle(cluster, receiver.name)
    assert len(receiver.about(tenant.name)) == 1


def test_freeze_and_unfreeze(cluster, tenant, receiver):
    for frozen, event in ((True, "gateway.freeze"), (False, "gateway.unfreeze")):
        reason = freeze(cluster, tenant.name, frozen)
        data = payload(receiver, reason, event)
        assert (data["tenant"], data["principal"], data["reason"]) == (tenant.name, "admin:admin", reason)
        assert data["url"].startswith(f"{CONSOLE}/ui")


def test_the_signature_depends_on_the_body_and_the_secret(tenant, receiver, receivers):
    delivery = receiver.wait_accepted(request_approval(tenant, command={"note": "größer \u202e"}))
    assert receiver.verify(delivery)["data"]["command"] == {"note": "größer \u202e"}
    with pytest.raises(WebhookVerificationError):
        receiver.verify(replace(delivery, body=delivery.body + b" "))
    with pytest.raises(WebhookVerificationError):
        receivers["brief"].verify(delivery)


def test_the_examples_in_the_manual_match_a_real_message(tenant, receiver):
    delivery, example = receiver.wait_accepted(request_approval(tenant)), {}
    exec(blocks("operating/webhooks.md", "python")[0], example)
    message = example["verified_event"](receiver.secret, delivery.body, delivery.headers)
    documented = json.loads(blocks("reference/events.md", "json")[0])
    assert documented.keys() == message.keys() and documented["data"].keys() <= message["data"].keys()


def test_without_details_the_command_is_left_out(tenant, receivers):
    approval = request_approval(tenant, command={"note": "confidential"})
    data = payload(receivers["brief"], approval, "approval.pending")
    assert not data.keys() & {"command", "effect"}
    assert "confidential" not in json.dumps(data)


def test_filters_select_events_and_tenants(cluster, tenant, receivers):
    for name in (tenant.name, FILTERED_TENANT):
        freeze(cluster, name)
        reason = freeze(cluster, name, frozen=False)
    delivery = receivers["filtered"].wait_accepted(reason)
    wait_idle(cluster, "filtered")
    assert receivers["filtered"].deliveries == [delivery]


def test_replays_and_rejected_requests_send_nothing(cluster, tenant, receiver):
    run = Run(tenant).acquire()
    claim_key, glass_key = str(uuid.uuid4()), str(uuid.uuid4())
    frozen = {"frozen": True, "reason": "incident"}
    unknown = run.lose_outcome("orders/1")
    for _ in range(2):
        run.claim(claim_key)
        run.post(unknown, "unknown", detail="timed out")
        tenant.admin.acquire("orders/7", key=glass_key, **BREAK_GLASS)
    write_set = [{"scope": "orders/8", "mode": "exclusive"}]
    assert run.api.send("POST", "/v1/leases", {"write_set": write_set, **BREAK_GLASS}).is_client_error
    assert tenant.auditor.send("POST", "/v1/gateway/freeze", frozen).is_client_error
    tenant.target.call("POST", "/v1/audit", {"stage": "sent", "resource": "a/b", "to_state": "unknown"})

    receiver.wait_accepted(freeze(cluster, "later"))
    wait_idle(cluster, receiver.name)

    events = sorted(delivery.json["type"] for delivery in receiver.about(tenant.name))
    assert events == ["approval.pending", "lease.break_glass", "operation.unknown"]


def test_a_retried_freeze_sends_one_message(cluster, tenant, receiver):
    key = str(uuid.uuid4())
    for _ in range(2):
        tenant.admin.call("POST", "/v1/gateway/freeze", {"frozen": True, "reason": "incident"}, key)
    receiver.wait_accepted(freeze(cluster, "later"))
    wait_idle(cluster, receiver.name)
    assert len(receiver.about(tenant.name)) == 1
