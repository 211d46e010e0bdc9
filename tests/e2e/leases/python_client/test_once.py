"""Run-once functions, across errors, races and crashes."""

import hashlib
import json
import signal
from unittest.mock import Mock

import pytest
import ringfence

from harness import REPOSITORY, wait_until
from harness.gateway import DROP

from .support import GATED, SCOPE, approve, pending

CRASHING = """
    @client.once("group/on-call", "add", slot="{ticket}", ttl=5)
    def add(ticket, member="bob"):
        print(ringfence.current_attempt().key)
        %s
    add("T-1")
"""


@pytest.fixture
def effect():
    return Mock(return_value="added")


@pytest.fixture
def define(client, effect):
    def make(owner=client, slot="{ticket}", **options):
        @owner.once(SCOPE, "add", slot=slot, **options)
        def add(ticket, member="bob"):
            return effect(ringfence.current_attempt().key)

        return add

    return make


def states(client):
    return [operation["state"] for operation in client.operations()]


def test_slot_runs_once_and_rejects_other_arguments(client, define, effect):
    add = define()
    assert add("T-1") == add(ticket="T-1", member="bob") == "added"
    with pytest.raises(ringfence.Conflict, match="fingerprint_conflict"):
        add("T-1", "eve")
    add("T-2")
    assert effect.call_count == 2 and states(client) == ["succeeded"] * 2


def test_a_password_is_hidden_and_still_identifies_the_call(client):
    @client.once(SCOPE, "invite", slot="{user}")
    def invite(user, password):
        return len(password)

    assert invite("ann", "hunter2") == invite("ann", "hunter2") == 7
    with pytest.raises(ringfence.Conflict, match="fingerprint_conflict"):
        invite("ann", "hunter3")
    assert [each["command"] for each in client.operations()] == [{"user": "ann", "password": "(hidden)"}]


@pytest.mark.matrix_except("client")
@pytest.mark.parametrize("owner", ["client", "run", "lease"])
def test_concurrent_calls_run_once(client, run, define, effect, pool, owner):
    add = define({"client": client, "run": run}.get(owner) or run.lease(SCOPE).acquire())
    started = []
    effect.side_effect = lambda _: wait_until("all four calls overlap", lambda: len(started) == 4) and "added"
    assert list(pool.map(lambda ticket: started.append(ticket) or add(ticket), ["T-1"] * 4)) == ["added"] * 4
    assert effect.call_count == 1


def test_the_key_comes_from_the_action_and_slot(client, connect):
    for case in json.loads((REPOSITORY / "sdk/vectors/once-keys.json").read_text())["cases"]:
        first, second = (
            owner.once(SCOPE, case["action"], slot=lambda slot: slot) for owner in (client, connect())
        )
        assert first(lambda slot: ringfence.current_attempt().key)(case["slot"]) == case["key"]
        assert second(lambda slot: "repeated")(case["slot"]) == case["key"]


def test_results_of_the_typescript_sdk_are_understood(client, run, define):
    omitted = {"reference": "the result is only in the executor's intent store"}
    endings = [("failed", {"body": {"error": "no such user"}}), ("succeeded", omitted)]
    expected = [(ringfence.Failed, "failed: no such user"), (ringfence.Gone, "was not stored")]
    with run.lease(SCOPE) as lease:
        for (state, result), (kind, message) in zip(endings, expected, strict=True):
            key = "once-" + hashlib.sha256(f'["add","{state}"]'.encode()).hexdigest()
            operation = run.create_operation(SCOPE, "add", {"ticket": state, "member": "bob"}, key=key)
            run.start_operation(operation["id"], lease.id)
            run.complete_operation(operation["id"], state, result)
            with pytest.raises(kind, match=message):
                define()(state)


def test_business_key_deduplicates_across_slots(define, effect):
    assert [define(slot=slot, business_key="{ticket}")("T-1") for slot in "ab"] == ["added"] * 2
    assert effect.call_count == 1


def test_declared_failure_is_replayed(client, define, effect):
    effect.side_effect = ringfence.Failed("no such user")
    for _ in range(2):
        with pytest.raises(ringfence.Failed, match="no such user"):
            define()("T-1")
    assert effect.call_count == 1 and states(client) == ["failed"]


def test_exception_is_unknown_until_resolved(client, define, effect):
    effect.side_effect = [TimeoutError(), ringfence.Failed("stale")]
    with pytest.raises(TimeoutError):
        define()("T-1")
    for idempotent in (False, True):
        with pytest.raises(ringfence.OutcomeUnknown) as raised:
            define(idempotent=idempotent)("T-1")
    client.resolve_operation(raised.value.problem["operation"], "succeeded", {"body": 7}, evidence="checked")
    assert define()("T-1") == 7


def test_crash_in_the_function_is_unknown_or_retried_with_its_key(client, define, effect, script):
    process = script(CRASHING % "os.kill(os.getpid(), 9)")
    assert process.wait() == -signal.SIGKILL, process.stderr
    with pytest.raises(ringfence.OutcomeUnknown):
        define()("T-1")
    effect.assert_not_called()
    assert define(idempotent=True)("T-1") == "added"
    effect.assert_called_once_with(process.stdout.strip())
    assert states(client) == ["succeeded"]


@pytest.mark.matrix
def test_crash_before_the_report_is_unknown(define, effect, script, relay):
    relay.before = lambda request: DROP if request.path.endswith("/complete") else None
    process = script(CRASHING % "return 'first'", RINGFENCE_URL=relay.url)
    wait_until("it reports", lambda: any(each.path.endswith("/complete") for each in relay.requests))
    process.kill()
    with pytest.raises(ringfence.OutcomeUnknown):
        define()("T-1")
    effect.assert_not_called()


@pytest.mark.matrix
def test_crash_while_awaiting_approval_resumes(client, connect, tenant, define, script):
    tenant.set_rules(GATED)
    process = script(CRASHING % "pass")
    pending(client)
    process.kill()
    with pytest.raises(ringfence.ApprovalPending):
        define(approval_wait=0)("T-1")
    assert list(client.leases()) == []
    approve(connect("approver"))
    assert define()("T-1") == "added" and len(list(client.approvals())) == 1


def test_denial_is_final(connect, tenant, define, effect):
    tenant.set_rules(GATED)
    add = define(on_approval=lambda approval: connect("approver").deny(approval["id"], "change freeze"))
    for _ in range(2):
        with pytest.raises(ringfence.ApprovalDenied, match="change freeze"):
            add("T-1")
    effect.assert_not_called()


def test_allowance_covers_its_run(connect, tenant, run, define):
    tenant.set_rules({"scope": "group/**", "approval": "per_run"})
    connect("approver").allow(run.id, [SCOPE], count=1)
    assert define(run, expected_version="1", approval_wait=0)("T-1") == "added"


def test_result_is_recorded_after_the_run_is_revoked(client, run, define, effect):
    effect.side_effect = lambda _: (
        client.revoke_run(run.id, "test") and ringfence.current_attempt().lost.wait(60)
    )
    assert define(run)("T-1") is True and states(client) == ["succeeded"]


def test_another_principal_cannot_use_the_slot_or_the_name_of_a_job(cluster, tenant, client, define, effect):
    define()("T-1")
    client.assign_job("add-T-1", "jobs/1")
    owner = next(client.operations())["created_by"]
    with ringfence.Client(cluster.urls, cluster.role("orchestrator", "renamed", tenant.name).token) as other:
        for call in (lambda: define(other)("T-1"), lambda: other.assign_job("add-T-1", "jobs/2")):
            with pytest.raises(ringfence.Forbidden, match=owner):
                call()
    assert effect.call_count == 1


def test_result_that_the_cluster_cannot_store_still_succeeds(client, define, effect):
    opaque = object()
    effect.side_effect = [2**70, opaque, "x" * 300_000]
    assert define()("inexact") == define()("inexact") == 2**70
    assert define()("opaque") is opaque and len(define()("large")) == 300_000
    for slot in ("opaque", "large"):
        with pytest.raises(ringfence.Gone, match="succeeded, but"):
            define()(slot)
    assert states(client) == ["succeeded"] * 3


def test_bad_slot_or_command_runs_nothing(define, effect):
    for slot, ticket in [("{typo}", "T-1"), ("{ticket}", None), ("{ticket}", ""), ("a", object())]:
        with pytest.raises(ringfence.InvalidRequest):
            define(slot=slot)(ticket)
    for slot, ticket in [("{ticket[id]}", {"id": None}), ("{ticket}", object()), ("{ticket}", {"a", "b"})]:
        with pytest.raises(ringfence.InvalidRequest, match="failed to fill in"):
            define(slot=slot, command=lambda **_: {})(ticket)
    for option in ("slot", "business_key"):
        with pytest.raises(ringfence.InvalidRequest, match="a value is empty"):
            define(**{option: "event-{ticket}"})("")
    effect.assert_not_called()
