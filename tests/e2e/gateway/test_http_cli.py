"""Gateway operations in the CLI and the watch stream."""

import re
from urllib.parse import urlencode

import pytest

from harness import wait_until
from harness.api import HTTP
from harness.gateway import Reply

from .http_support import (
    APPROVAL,
    FORM,
    TICKETS,
    claim_without_digest,
    operation_id,
    result,
)

PAYOUT = {"amount": 990000, "currency": "eur", "destination": {"iban": "DE02120300000000202051"}}
DESCRIPTION = 'description = "Pay out to a bank account"'
HASH = re.compile(r"[0-9a-f]{64}")
ADMISSION = {"scope": "ringfence/runs/**", "actions": ["admit"], "approval": "per_operation"}


def pending_approvals(tenant):
    return tenant.approver.call("GET", "/v1/approvals?state=pending")["items"]


@pytest.fixture
def cli(cluster, tenant):
    return lambda *args: cluster.cli(*args, token=tenant.approver.token).stdout


@pytest.mark.matrix
def test_an_upload_is_shown_by_size_and_type(make_agent, cli):
    agent = make_agent(APPROVAL)
    pending = agent.create(body=b"\x89PNG\xff" * 1000, headers={"Content-Type": "image/png"})
    view = agent.view(pending)
    shown = cli("approval", "show", agent.approval(pending)["id"])
    assert all(text in shown for text in ("5000", "image/png", *view["warnings"]))


@pytest.mark.matrix_except("show")
@pytest.mark.parametrize("command", ["show", "list"])
def test_the_cli_leads_with_the_effect_and_ends_with_hashes(make_agent, cli, command):
    agent = make_agent(APPROVAL, create=f'{DESCRIPTION}\nshow = ["/amount", "/currency", "/reference"]')
    pending = agent.create(body=PAYOUT)
    approval = agent.approval(pending)
    shown = cli("approval", command, *([approval["id"]] if command == "show" else []))
    assert "Pay out to a bank account" in shown
    view = agent.view(pending)
    details = [shown.index(part) for part in (view["request"], "/amount", "/destination", "/reference")]
    assert shown.index(view["summary"]) < min(details), shown
    assert approval["fingerprint"] in shown and not HASH.search(shown[: max(details)]), shown
    assert re.search(r"/amount\W+990000", shown) and PAYOUT["destination"]["iban"] not in shown
    assert re.search("(?i)hidden.*/destination", shown) and re.search("(?i)missing.*/reference", shown), shown


def test_the_cli_escapes_the_text_of_the_agent(make_agent, cli):
    agent, text = make_agent(APPROVAL), "a\x1b[2K\r\u202e\nforged: line"
    for body, headers in (
        ({text: text}, {}),
        (urlencode({text: text}).encode(), FORM),
        (text.encode(), {"Content-Type": "text/plain"}),
    ):
        shown = cli("approval", "show", agent.approval(agent.create(body=body, headers=headers))["id"])
        assert "forged: line" in shown
        assert not re.search("(?m)[\x1b\u202e]|^forged", shown), shown


@pytest.mark.matrix
def test_the_cli_warns_if_the_body_was_not_recorded(make_agent, cli):
    operation = claim_without_digest(make_agent(APPROVAL), "k")
    for shown in (cli("approval", "show", operation["approval"]), cli("approval", "list")):
        assert f"POST {TICKETS}" in shown and "not recorded" in shown


def test_the_watch_stream_shows_a_request_only_to_those_who_may_inspect_it(
    make_agent, cluster, tenant, cleanup
):
    def watch(reader):
        stream = HTTP.stream("GET", f"{reader.urls[0]}/v1/watch", headers=reader.headers)
        return cleanup.enter_context(stream).raise_for_status().iter_lines()

    agent = make_agent(APPROVAL)
    streams = watch(tenant.approver), watch(cluster.role("orchestrator", "stranger", tenant.name))
    agent.create(body=PAYOUT)
    events = [next(line for line in lines if "$gateway" in line) for lines in streams]
    assert [PAYOUT["destination"]["iban"] in event for event in events] == [True, False]


def test_an_unconfirmed_response_is_shown_to_the_resolver(make_agent, upstream, cli):
    headers = {"Content-Type": "application/json", "Location": "/projects/ops/tickets/1"}
    upstream.script(Reply(202, b'{"job": "export-7", "cost": 10.10}', headers))
    shown = cli("op", "show", operation_id(make_agent().create()))
    assert all(text in shown for text in ("unknown", "202", headers["Location"], "export-7", "10.10"))


def test_a_freeze_is_shown_and_audited(make_agent, cluster, tenant):
    agent = make_agent()
    cluster.cli("gateway", "freeze", "--reason", "incident 7", token=tenant.admin.token)
    assert agent.create("k").status_code == 403
    assert "incident 7" in cluster.cli("gateway", "status", token=tenant.admin.token).stdout
    cluster.cli("gateway", "unfreeze", token=tenant.admin.token)
    assert result(agent.create("k")) == 201
    assert agent.wait_for_record("gateway.freeze")["reason"] == "incident 7"
    assert "admin" in agent.wait_for_record("gateway.unfreeze")["principal"]
    cluster.cli("gateway", "freeze", token=tenant.approver.token)
    assert agent.read().status_code == 403


def test_lease_exec_waits_for_admission(cluster, tenant, background):
    tenant.set_rules(ADMISSION)
    command = ("lease", "exec", "--scope", "tickets/ops", "--", "echo", "admitted")
    running = background.submit(cluster.cli, *command, token=tenant.orchestrator.token)
    [approval] = wait_until("the run is held", lambda: pending_approvals(tenant))
    wait_until("it is rejected", lambda: "approval_pending" in tenant.auditor.send("GET", "/v1/audit").text)
    tenant.approve(approval | {"approval": approval["id"]})
    assert running.result().stdout == "admitted\n"


@pytest.mark.matrix_except("failed-201-1")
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
