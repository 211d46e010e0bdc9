"""Stripe's Python library against a mock that accepts every request. localstripe lacks most of these."""

import json

import pytest

from harness.gateway import Reply
from harness.selection import in_ci

from ..presets.exec_support import approve, output
from ..presets.stripe_mock import KEY
from ..presets.stripe_programs import LIBRARIES
from ..presets.test_stripe import HOST
from .support import DENIED, held, install_starter_policy

# For each scope and action: the calls that have that effect, and the nearest ones that do not.
CALLS = {
    "refunds=refund": (
        [
            'refunds.create({"charge": "ch_1"})',
            'credit_notes.create({"invoice": "in_1", "amount": 5, "refund_amount": 5})',
            'terminal.readers.refund_payment("tmr_1", {"charge": "ch_1"})',
            'application_fees.refunds.create("fee_1")',
            'transfers.reversals.create("tr_1", {"refund_application_fee": True})',
        ],
        [
            'credit_notes.create({"invoice": "in_1", "credit_amount": 5, "refund_amount": 0})',
            'transfers.reversals.create("tr_1", {"refund_application_fee": False})',
        ],
    ),
    "subscriptions/sub_1=delete": (
        [
            'subscriptions.cancel("sub_1")',
            'subscriptions.update("sub_1", {"cancel_at_period_end": True})',
            'subscriptions.update("sub_1", {"cancel_at": 1900000000})',
            'subscription_schedules.cancel("sub_sched_1")',
            'customers.delete("cus_1")',
        ],
        [
            'subscriptions.cancel("sub_2")',
            'subscriptions.update("sub_1", {"cancel_at_period_end": False})',
            'subscriptions.update("sub_1", {"cancel_at": ""})',
        ],
    ),
    "subscriptions/sub_1=update": (
        ['subscription_items.create({"subscription": "sub_1"})', 'subscription_items.delete("si_1")'],
        ['subscription_items.create({"subscription": "sub_2"})'],
    ),
    "charges=create": (
        [
            'payment_intents.create({"confirm": True})',
            'payment_intents.confirm("pi_1")',
            'invoices.pay("in_1")',
        ],
        ['payment_intents.create({"amount": 5})'],
    ),
    "transfers=create": (
        ['payment_intents.create({"transfer_data": {"destination": "acct_1"}})'],
        ['charges.create({"amount": 5})'],
    ),
    "prices/gold=update": (
        ['plans.update("gold", {"active": False})'],
        ['plans.update("silver", {"active": False})'],
    ),
}


@pytest.fixture
def start(make_gateway, launch, upstream):
    upstream.default = Reply(200, {"id": "done"})
    config = f"""
        [upstreams.stripe]
        preset = "stripe"
        url = "{upstream.url}"
        hosts = ["{HOST}"]
        auth = {{ type = "bearer", secret_file = "key" }}"""
    gateway = make_gateway(config, {"key": KEY})

    def start(calls):
        command = LIBRARIES["python"].command(*(f"api.{call}" for call in calls))
        return launch(gateway, command, env={"BASE": f"https://{HOST}"})

    return start


@pytest.mark.parametrize("effect", in_ci(CALLS, "refunds=refund"))
def test_a_rule_holds_every_call_that_has_its_effect(start, tenant, upstream, effect):
    (scope, action), (forbidden, safe) = effect.split("="), CALLS[effect]
    tenant.set_rules({"scope": f"stripe/{scope}", "actions": [action], "deny": True})
    results = zip(forbidden + safe, output(start(forbidden + safe)).splitlines(), strict=True)
    assert [call for call, result in results if DENIED in result] == forbidden
    assert len(upstream.writes) == len(safe)


@pytest.mark.matrix
def test_the_starter_policy_holds_only_destructive_work(start, tenant, upstream, tmp_path):
    install_starter_policy(tenant, "stripe", tmp_path)
    ordinary = [
        'customers.update("cus_1", {"name": "Ada"})',
        'subscriptions.create({"customer": "cus_1"})',
        'subscriptions.update("sub_1", {"items": [{"price": "gold"}]})',
        'invoice_items.delete("ii_1")',
        *CALLS["charges=create"][0],
    ]
    destructive = [
        'payouts.create({"amount": 5})',
        *CALLS["refunds=refund"][0],
        *CALLS["subscriptions/sub_1=delete"][0],
    ]
    process = start(ordinary + destructive)
    for sent, call in enumerate(destructive, len(ordinary)):
        approval = held(tenant, process)
        assert len(upstream.writes) == sent, call
        approve(tenant, approval)
    assert {json.loads(line).get("id") for line in output(process).splitlines()} == {"done"}
