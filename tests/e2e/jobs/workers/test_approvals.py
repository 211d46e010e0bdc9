"""A step asks for the approval that its write to a guard needs."""

from contextlib import suppress

import pytest
from ringfence import ApprovalDenied, ApprovalPending, LeaseLost, OutcomeUnknown, WriteRejected

from harness import wait_until
from harness.gateway import DROP, Reply
from harness.selection import in_ci

from .marks import guard_only

pytestmark = guard_only


class Inbox:
    """The approval requests of one order."""

    def __init__(self, tenant, approver, order):
        self.tenant, self.approver, self.order = tenant, approver, order

    def require(self, **rule):
        self.tenant.set_rules({"scope": self.order.resource, "approval": "per_operation", **rule})

    def requests(self, **filters):
        return [
            each for each in self.approver.approvals(**filters) if each["resource"] == self.order.resource
        ]

    def pending(self):
        [request] = wait_until("an approval is pending", lambda: self.requests(state="pending"))
        return request

    def approve(self):
        request = self.pending()
        self.approver.approve(request["id"], request["fingerprint"])
        return request


@pytest.fixture
def inbox(tenant, approver, order):
    inbox = Inbox(tenant, approver, order)
    inbox.require()
    yield inbox
    for request in inbox.requests(state="pending"):
        approver.deny(request["id"], "the test has ended")


def ship(order, lease, text="", **options):
    return lease.step("ship", lambda: order.write(lease, "ship", text, **options))


def save_note(order, lease, version=None, headers=None):
    url, headers = f"{order.shop.front.url}/notes/{order.name}", headers or {"If-Match": f'"{version}"'}
    lease.step("save", lambda: lease.send("guard", "PUT", url, {"text": "job"}, headers).status_code)


@pytest.mark.matrix_except("rust-*")
@pytest.mark.parametrize("rule", [{}, pytest.param({"statement": "at_start"}, marks=pytest.mark.matrix)])
def test_write_waits_for_its_approver(client, order, inbox, pool, rule):
    inbox.require(**rule)
    approving = pool.submit(inbox.approve)
    with order.take() as lease:
        ship(order, lease, "by air", wait_ms=60_000)

    operation = client.get_operation(approving.result()["operation_id"])
    assert order.effects == ["ship by air"] and operation["state"] == "succeeded"
    assert "by air" in str(operation["command"])


@pytest.mark.matrix_except("python-pause-guard")
@pytest.mark.parametrize("ending", ["pause", "takeover"])
def test_later_attempts_continue_the_one_request(order, inbox, ending):
    for attempt in (1, 2):
        lease = order.take(attempt=attempt)
        with pytest.raises(ApprovalPending):
            ship(order, lease)
        if ending == "pause":
            lease.pause()
            order.assign()
    assert order.effects == []

    inbox.approve()
    with order.take(attempt=3) as lease:
        ship(order, lease)
    assert order.effects == ["ship"] and len(inbox.requests()) == 1


@pytest.mark.matrix_except("typescript-False-next attempt-guard")
@pytest.mark.parametrize("retry", in_ci(["next attempt", "same attempt"], "next attempt"))
@pytest.mark.parametrize("has_arrived", [True, False])
def test_approved_write_without_a_response_needs_no_second_approval(shop, order, inbox, has_arrived, retry):
    lease = order.take(attempt=1)
    with pytest.raises(ApprovalPending):
        ship(order, lease)
    inbox.approve()
    shop.script_writes(shop.forward, shop.lose_response if has_arrived else DROP)
    with pytest.raises(OutcomeUnknown):
        ship(order, lease)
    late = shop.front.writes[-1]

    with lease if retry == "same attempt" else order.take(attempt=2) as lease:
        ship(order, lease)
    shop.forward(late)
    assert order.effects == ["ship"] and len(inbox.requests()) == 1


@pytest.mark.matrix_except("rust-*")
@pytest.mark.parametrize("first", in_ci(["approved", "pending"], "approved"))
def test_changed_command_needs_a_new_approval(order, inbox, first):
    with order.take() as lease:
        with pytest.raises(ApprovalPending):
            ship(order, lease, "first")
        if first == "approved":
            inbox.approve()
        with pytest.raises(ApprovalPending):
            ship(order, lease, "second")
        inbox.approve()
        ship(order, lease, "second")
    assert order.effects == ["ship second"]


@pytest.mark.matrix_except("python-*")
def test_changed_command_does_not_replace_an_approved_one_that_may_arrive(shop, order, inbox):
    lease = order.take()
    with pytest.raises(ApprovalPending):
        ship(order, lease, "first")
    inbox.approve()
    shop.script_writes(shop.forward, DROP)
    for text in ("first", "second"):
        with pytest.raises(OutcomeUnknown):
            ship(order, lease, text)
    assert len(inbox.requests()) == 1


@pytest.mark.matrix_except("typescript-True-guard", "python-False-guard")
@pytest.mark.parametrize("is_rejected_first", [True, False])
def test_changed_version_needs_a_new_approval(shop, order, inbox, is_rejected_first):
    shop.insert_note(order.name, "first")
    with order.take() as lease:
        with pytest.raises(ApprovalPending):
            save_note(order, lease, 1)
        inbox.approve()
        shop.insert_note(order.name, "edited")
        if is_rejected_first:
            with pytest.raises(WriteRejected):
                save_note(order, lease, 1)
        with pytest.raises(ApprovalPending):
            save_note(order, lease, 2)
        inbox.approve()
        save_note(order, lease, 2)
    assert order.effects == ["note first", "note edited", "note job"]


@pytest.mark.matrix
def test_approval_names_the_guards_version_instead_of_the_applications_etag(shop, order, inbox):
    shop.insert_note(order.name, "first")
    headers = {"If-Match": '"own-etag"', "Ringfence-If-Version": "1"}
    with order.take() as lease:
        with pytest.raises(ApprovalPending):
            save_note(order, lease, headers=headers)
        inbox.approve()
        save_note(order, lease, headers=headers)
    assert order.effects == ["note first", "note job"] and len(inbox.requests()) == 1


@pytest.mark.matrix
def test_approval_is_bound_to_the_guards_version_without_if_match(shop, order, inbox):
    shop.insert_note(order.name, "first")
    with order.take() as lease:
        with pytest.raises(ApprovalPending):
            save_note(order, lease, headers={"Ringfence-If-Version": "1"})
        inbox.approve()
        shop.insert_note(order.name, "edited")
        with pytest.raises(ApprovalPending):
            save_note(order, lease, headers={"Ringfence-If-Version": "2"})
        inbox.approve()
        save_note(order, lease, headers={"Ringfence-If-Version": "2"})
    assert order.effects == ["note first", "note edited", "note job"] and len(inbox.requests()) == 2


@pytest.mark.matrix_except("rust-person-guard", "typescript-rule-guard")
@pytest.mark.parametrize("denier", ["person", "rule"])
def test_denial_is_final_even_if_the_function_ignores_it(approver, order, inbox, denier):
    def attempt():
        def ignore_decision():
            with suppress(ApprovalPending, ApprovalDenied):
                order.send(lease, "ship")

        with order.take() as lease:
            lease.step("ship", ignore_decision)

    if denier == "rule":
        inbox.tenant.set_rules({"scope": order.resource, "deny": True})
    else:
        with pytest.raises(ApprovalPending):
            attempt()
        approver.deny(inbox.pending()["id"], "too late")

    for _ in range(2):
        with pytest.raises(ApprovalDenied, match="too late" if denier == "person" else "rule"):
            attempt()
    assert order.effects == [] and len(inbox.requests()) == (denier == "person")
    assert order.job.get("stuck_because") == ("denied" if denier == "person" else None)


@pytest.mark.matrix
def test_expired_request_is_made_again(order, inbox):
    inbox.require(approve_within_ms=1000)
    with pytest.raises(ApprovalPending), order.take() as lease:
        ship(order, lease)
    wait_until("the request expires", lambda: not inbox.requests(state="pending"))

    inbox.require()
    with order.take() as lease:
        with pytest.raises(ApprovalPending):
            ship(order, lease)
        inbox.approve()
        ship(order, lease)
    assert order.effects == ["ship"]


@pytest.mark.matrix_except("python-*")
def test_cancel_ends_the_wait_and_withdraws_the_request(client, order, inbox, pool):
    pool.submit(lambda: inbox.pending() and client.cancel_assignment(order.assignment))
    with pytest.raises(LeaseLost), order.take() as lease:
        ship(order, lease, wait_ms=60_000)
    assert order.effects == inbox.requests(state="pending") == []


@pytest.mark.matrix_except("typescript-False-guard")
@pytest.mark.parametrize("has_asked", [False, True])
def test_step_can_file_a_ticket_instead_of_requesting_approval(order, inbox, upstream, has_asked):
    def attempt(**options):
        def ship_or_file_ticket():
            if order.send(lease, "ship", **options).json().get("error") == "approval_required":
                lease.send("guard", "POST", f"{upstream.url}/tickets")

        with order.take() as lease:
            lease.step("ship", ship_or_file_ticket)

    upstream.script(Reply(201))
    if has_asked:
        with pytest.raises(ApprovalPending, match=r"request_?[aA]pproval"):
            attempt()
    attempt(request_approval=False)
    assert len(upstream.writes) == 1 and order.effects == inbox.requests(state="pending") == []
    assert len(inbox.requests()) == has_asked


def test_rejection_that_names_no_command_reaches_no_approver(shop, order, inbox):
    problem = {"error": "approval_required", "resource": order.resource}
    shop.front.script(Reply(409, problem, {"Content-Type": "application/problem+json"}))
    with pytest.raises(WriteRejected), order.take() as lease:
        lease.step("ship", lambda: order.send(lease, "ship").status_code)
    assert inbox.requests() == []
