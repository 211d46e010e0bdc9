"""The verdict of the audit search, when an identical command was sent under another key."""

import re

import pytest
from playwright.sync_api import expect

from approvals.rules.tenant import Run
from gateway.http_support import is_replay, operation_id, result
from harness import wait_until

from .browser import check_appearance
from .history import ORDER, charge_receipt, holder, receipt, start_charge
from .test_activity import search, verdict

A, B = "charge-a-7f3a9c1e", "charge-b-5d2e44b0"
TWICE = "Same command executed 2 times"


def expect_verdict(page, headline, kind):
    expect(verdict(page).get_by_role("heading")).to_have_text(headline)
    expect(verdict(page)).to_have_class(re.compile(rf"\b{kind}\b"))


def twins(page):
    return page.get_by_role("list", name="Identical commands")


def wait_for_receipts(tenant, count):
    def receipts():
        records = tenant.auditor.call("GET", "/v1/audit?limit=1000")["items"]
        return [record for record in records if record["event"] == "target.receipt"]

    wait_until(f"the journal has {count} receipts", lambda: len(receipts()) >= count)


@pytest.fixture
def visit(open_console):
    """Search by one field, named as in the address."""
    page = open_console("/ui/activity", "auditor")

    def visit(field, value):
        search(page, "Idempotency key" if field == "key" else field.replace("_", " ").capitalize(), value)
        expect(page).to_have_url(re.compile(rf"\?{field}=.*{value.split('/')[-1]}$"))
        return page

    return visit


def test_a_second_key_through_the_gateway_is_reported(make_agent, upstream, tenant, visit):
    agent = make_agent()
    first, retry, second = (agent.create(key) for key in (A, A, B))
    assert [is_replay(response) for response in (first, retry, second)] == [False, True, False]
    assert result(agent.create(body={"title": "another"})) == result(first)
    wait_for_receipts(tenant, 3)

    for key, other in ((A, second), (B, first)):
        page = visit("key", key)
        expect_verdict(page, TWICE, "repeated")
        expect(twins(page).get_by_role("listitem")).to_contain_text(["Succeeded"])
        expect(twins(page).get_by_title(operation_id(other))).to_be_visible()
    search(page, "Resource", "tickets/ops")
    expect(verdict(page).get_by_role("link", name="op_")).to_have_count(2)
    expect_verdict(page, TWICE, "repeated")
    verdict(page).get_by_title(operation_id(second)).click()
    expect(page).to_have_url(re.compile(f"/ui/operations/{operation_id(second)}$"))


@pytest.mark.matrix
@pytest.mark.parametrize("claimed", [None, A, B])
def test_a_second_key_at_a_guard_is_found_by_its_receipts(tenant, make_service, postgres, visit, claimed):
    options = ("--tenant", tenant.name, "--token", tenant.target.token)
    releases = make_service("releases", tenant.cluster, *options, db=postgres.create_database())
    resource, command = "release/test", {"artifact": "sha256:" + "a" * 64}
    run = holder(tenant, "deployer", resource)
    for key, conditions in ((A, [{"If-None-Match": "*"}] * 2), (B, [{"If-Match": '"1"'}])):
        operation = key == claimed and start_charge(
            run, key, resource=resource, action="deploy", command=command
        )
        for headers in conditions:
            response = releases.write("PUT", "/v1/releases/test", run.lease["grant"], command, headers, key)
            assert response.is_success, response.text
        if operation:
            run.complete(operation)
        # A receipt that arrives after the next claim would be matched to that operation, and show no twin.
        wait_for_receipts(tenant, 2 if key == A else 3)

    # A receipt with an operation's command but another key leaves the count uncertain.
    headline = "Same command executed at least 2 times" if claimed else TWICE
    expect_verdict(visit("resource", resource), headline, "repeated")
    if claimed:
        page = visit("key", claimed)
        expect_verdict(page, re.compile("xecuted at least 2 times"), "repeated")
    if claimed == B:
        twins(page).get_by_role("link", name="without an operation").click()
        expect(page).to_have_url(re.compile(f"/ui/resources/{resource}$"))


@pytest.mark.matrix
def test_operations_without_receipts_are_compared(tenant, visit):
    run = holder(tenant, "billing", ORDER)
    first = start_charge(run, A, business_key="order-1042")
    run.complete(first)
    run.complete(start_charge(run, "charge-other-amount", command={"cents": 1}))
    expect_verdict(visit("business_key", "order-1042"), "Executed once", "once")
    page = visit("resource", ORDER)
    expect_verdict(page, "No command executed twice", "once")
    expect(verdict(page)).to_contain_text("2 successful writes")
    check_appearance(page, "verdict-resource")

    second = start_charge(run, B)
    expect_verdict(visit("key", A), "Executed at least once", "unknown")
    expect(twins(page)).to_contain_text("Outcome unknown")

    run.complete(second)
    for field, value in (("resource", ORDER), ("operation", first["id"]), ("business_key", "order-1042")):
        expect_verdict(visit(field, value), TWICE, "repeated")
    check_appearance(page, "verdict-duplicate")


@pytest.mark.matrix
def test_late_receipts_count_once_each(tenant, visit):
    run = holder(tenant, "billing", ORDER)
    for key in (A, B):
        operation = start_charge(run, key)
        run.complete(operation)
    for number in (1, 2):
        charge_receipt(tenant, run, operation, "completed", provider_reference=f"pay_{number}")
    wait_for_receipts(tenant, 2)
    for key in (A, B):
        expect_verdict(visit("key", key), TWICE, "repeated")


@pytest.mark.matrix
def test_keys_that_only_receipts_name_are_compared(tenant, visit):
    run = holder(tenant, "billing", ORDER)
    for key, stage in ((A, "completed"), (A, "replayed"), (B, "completed")):
        charge_receipt(tenant, run, {"fingerprint": "sha256:" + "1" * 64}, stage, idempotency_key=key)
    wait_for_receipts(tenant, 3)
    for key in (A, B):
        expect_verdict(visit("key", key), TWICE, "repeated")


@pytest.mark.matrix
def test_a_second_key_that_had_no_effect_is_not_a_duplicate(tenant, visit):
    run = holder(tenant, "billing", ORDER)
    first = start_charge(run, A)
    charge_receipt(tenant, run, first, "completed", provider_reference="pay_1")
    run.complete(first)
    replayed = start_charge(run, B)
    charge_receipt(tenant, run, replayed, "replayed", to_state="succeeded")
    run.complete(replayed)
    run.complete(start_charge(run, "charge-declined"), "failed")
    wait_for_receipts(tenant, 2)
    page = visit("key", A)
    expect_verdict(page, "Executed once", "once")
    expect(twins(page).get_by_role("listitem")).to_contain_text(["Replayed by the target", "Not executed"])
    expect_verdict(visit("resource", ORDER), "No command executed twice", "once")
    expect(verdict(page)).to_contain_text("1 successful write ")
    headline = "Not executed, but an identical command succeeded"
    expect_verdict(visit("key", "charge-declined"), headline, "unknown")


@pytest.mark.matrix
def test_receipts_that_name_no_write_or_no_command_are_never_green(tenant, visit):
    run = holder(tenant, "billing", ORDER)
    operation = start_charge(run, A)
    run.complete(operation)
    for key in ("direct-1", "direct-2"):
        charge_receipt(tenant, run, operation, "completed")
        receipt(tenant, run, "completed", "orders/7", action="charge", idempotency_key=key)
    wait_for_receipts(tenant, 4)
    # The journal tells these receipts apart by the ID of the request that delivered each.
    expect_verdict(visit("key", A), "Executed 2 times", "repeated")
    expect_verdict(visit("resource", ORDER), TWICE, "repeated")
    expect_verdict(visit("key", "direct-1"), "Executed at least once", "unknown")
    expect_verdict(visit("resource", "orders/7"), "A repeat cannot be ruled out", "unknown")
    expect_verdict(visit("resource", "orders/8"), "No successful write recorded", "none")


def test_a_journal_that_was_not_read_to_its_end_is_never_green(tenant, open_console):
    run = Run(tenant).acquire(ORDER)
    run.complete(start_charge(run, A))
    for cents in (1, 2):
        run.complete(start_charge(run, f"charge-other-{cents}", command={"cents": cents}))
    page = open_console("/ui/activity", "auditor")
    # With pages of one record, this short journal exceeds the search's limit.
    page.route(
        re.compile("/v1/audit.*resource=.*limit=1000"),
        lambda route: route.continue_(url=route.request.url.replace("limit=1000", "limit=1")),
    )
    for field, value, headline in (
        ("Idempotency key", A, "Executed at least once"),
        ("Resource", ORDER, "A repeat cannot be ruled out"),
    ):
        search(page, field, value)
        expect_verdict(page, headline, "unknown")
        expect(verdict(page)).to_contain_text("Not all related records were read")
