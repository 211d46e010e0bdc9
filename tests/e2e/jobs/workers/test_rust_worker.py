"""What the Rust client's `work_on`, `new_job` and lists add to the scenarios that all SDKs share."""

import json
import subprocess

import pytest
import ringfence

from harness import wait_until
from harness.selection import first_in_ci, in_ci

from .marks import guard_only
from .order import PythonOrder
from .test_approvals import Inbox


@pytest.fixture
def order(shop, client):
    return PythonOrder(shop, client)


@pytest.fixture
def rust(binaries, tenant, order):
    def run(do, **more):
        command = {"do": do, "id": order.assignment, "url": f"{order.url}/ship", "via": order.shop.via} | more
        arguments = [binaries.example("job-driver"), "worker", json.dumps(command)]
        env = tenant.cluster.cli_env(tenant.orchestrator.token)
        return json.loads(
            subprocess.run(arguments, env=env, stdout=subprocess.PIPE, check=True, timeout=120).stdout
        )

    return run


@pytest.fixture
def inbox(tenant, approver, order):
    inbox = Inbox(tenant, approver, order)
    inbox.require()
    yield inbox
    for request in inbox.requests(state="pending"):
        approver.deny(request["id"], "the test has ended")


def is_free(client, order):
    with client.run() as run:
        try:
            with run.lease(order.resource):
                return True
        except ringfence.Conflict:
            return False


@guard_only
@pytest.mark.parametrize("limit", in_ci(["stall_ms", "max_hold_ms"], "max_hold_ms"))
def test_a_hung_worker_loses_its_job_to_the_next(rust, tenant, order, limit):
    tenant.set_rules({"scope": order.resource, "require": [limit]})
    assert limit in rust("ship")["message"]

    # On a busy machine, a second can pass before the job is even taken.
    wait_until("a worker has hung", lambda: rust("hang", **{limit: 1000})["kind"] == "LeaseLost")
    assert rust("ship", **{limit: 600_000}) == {"ok": None}
    assert order.effects == ["ship"]
    assert {attempt["worker_name"] for attempt in order.job["attempts"]} == {"packer-7"}


@pytest.mark.parametrize(
    ("kind", "error"),
    first_in_ci(
        ("guard", "own type"),
        ("guard", "anyhow"),
        ("guard", "boxed"),
        ("guard", "ignored"),
        ("explicit", "anyhow"),
    ),
)
def test_a_pending_approval_pauses_the_job(rust, tenant, client, order, inbox, error):
    result = rust(error)
    assert "approval" in result["message"]
    # `from_boxed` hides the boxed error from `source`.
    assert error == "boxed" or result["kind"] == "ApprovalPending"
    assert (rust("state"), order.job["waits_for"]) == ({"ok": "paused"}, [inbox.pending()["id"]])
    assert is_free(client, order)
    shown = tenant.cluster.cli("job", "show", order.name, token=tenant.orchestrator.token)
    assert f"The job waits for {inbox.pending()['id']}." in shown.stdout

    inbox.approve()
    assert rust("jobs", state="ready", name=order.name) == {"ok": [[order.assignment, "paused"]]}
    order.assignment = client.continue_job(order.assignment)
    assert (rust(error), order.effects) == ({"ok": None}, ["ship"])


@guard_only
@pytest.mark.matrix
def test_a_handled_approval_does_not_pause_and_a_denial_has_its_kind(rust, approver, order, inbox):
    assert (rust("handled")["kind"], order.job["state"]) == ("Other", "reserved")

    approver.deny(inbox.pending()["id"], "too heavy")
    denial = rust("ship")
    assert denial["kind"] == "ApprovalDenied" and "too heavy" in denial["message"]


@guard_only
def test_a_worker_pauses_and_each_end_has_its_kind(rust, client, order):
    assert "pause has failed" in rust("pause with a clone")["message"]
    assert (rust("pause"), order.effects) == ({"ok": None}, [])
    assert rust("ship")["kind"] == "JobPaused"
    assert rust("jobs", state="expired", name=order.name) == {"ok": []}

    assert [rust("cancel"), rust("cancel")] == [{"ok": "canceled"}] * 2
    assert rust("ship")["kind"] == "JobCanceled"

    order.assign(redo=True)
    assert rust("ship") == {"ok": None}
    assert (rust("ship")["kind"], rust("cancel")) == ("JobFinished", {"ok": "finished"})


@guard_only
@pytest.mark.matrix
def test_an_earlier_id_cancels_the_job_unless_it_is_a_late_message(rust, client, order):
    rust("pause")
    latest = client.continue_job(order.assignment)
    assert latest in rust("cancel", after_take=True)["message"]
    assert client.get_job(latest)["state"] == "reserved"

    assert (rust("cancel"), is_free(client, order)) == ({"ok": "canceled"}, True)


@guard_only
def test_a_job_has_its_expiry_and_its_allow_list(rust, client, order):
    job = {"name": f"{order.name}-2", "scope": f"{order.resource}-2", "allow": f"{order.resource}-2"}
    brief = rust("assign", **job, expires_in_ms=1000)["ok"]
    wait_until("the job expires", lambda: client.get_job(brief)["state"] == "expired")
    assert rust("ship", id=brief)["kind"] == "JobExpired"
    assert "has expired" in rust("cancel", id=brief, after_take=True)["message"]
    assert rust("cancel", id=brief) == {"ok": "canceled"}

    confined = rust("assign", **job | {"name": f"{order.name}-3"}, expires_in_ms=600_000)["ok"]
    assert client.get_run(confined)["allow"] == [job["allow"]]


@guard_only
def test_the_queue_lists_a_waiting_job_with_its_blocker(rust, client, order, pool):
    assert rust("queue", scope=order.resource) == {"ok": []}
    waiter = pool.submit(client.assign_job, f"{order.name}-2", order.resource, wait=120)
    wait_until("the job waits", lambda: rust("queue", scope=order.resource) == {"ok": [1]})
    assert rust("queue", scope=f"{order.resource}-other") == {"ok": []}

    rust("cancel")
    client.cancel_assignment(waiter.result())


@guard_only
@pytest.mark.matrix
def test_a_rejection_has_the_guards_reason_and_no_advice_to_resend(rust, order):
    message = rust("ship", url=f"{order.url}-other/ship")["message"]
    assert f"403 Forbidden (out_of_scope) for {order.resource}-other: " in message
    assert message.endswith("do not retry it in this job")


@guard_only
@pytest.mark.matrix
def test_a_job_continues_at_the_new_address_of_its_service(rust, shop, order, upstream):
    upstream.default = lambda request: (shop.forward if request.method == "GET" else shop.lose_response)(
        request
    )
    old_url, move = f"{upstream.url}/orders/{order.name}/ship", {"old": upstream.url, "new": shop.front.url}
    assert rust("ship", url=old_url)["kind"] == "OutcomeUnknown"
    upstream.reset()

    assert f"send it to {shop.front.url}" in rust("read", url=old_url, **move)["message"]
    assert rust("ship", **move) == {"ok": None}
    assert order.effects == ["ship"] and not upstream.requests
