"""The `stripe` preset with Stripe's Python and Node libraries, against localstripe."""

import json
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import pytest

from harness.selection import in_ci

from .github_stripe_support import (
    Start,
    approve,
    deny,
    direct_starter,
    installed,
    operations,
    output,
    pending_approval,
    wait_while_running,
)
from .stripe_mock import CARD, KEY, LocalStripe
from .stripe_programs import LIBRARIES

HOST = "api.stripe.example.test"
GATED = {"scope": "stripe/**", "actions": ["refund"], "approval": "per_operation"}
IMPATIENT = {"TIMEOUT_S": "2"}
REFUNDED = [("stripe/refunds", "refund", "succeeded")]


@dataclass
class Side:
    """A localstripe, and a way to start commands that reach it."""

    stripe: LocalStripe
    start: Start
    home: Path

    def refunds(self):
        return [refund["amount"] for refund in self.stripe.items("refunds")]


def results(process):
    return [json.loads(line) for line in output(process).splitlines()]


def refund(charge):
    return f'api.refunds.create({{"charge": "{charge}", "amount": 1250}})'


def wait_for_retries(process, count):
    wait_while_running(
        process, "the library retries", lambda: process.stderr.count("Initiating retry") >= count
    )


def libraries(*chosen):
    """Run a test with each library, and in CI with the chosen ones."""
    return pytest.mark.parametrize("library", in_ci(LIBRARIES, *chosen), indirect=True)


@pytest.fixture
def library(request):
    return LIBRARIES[request.param]


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    directory = tmp_path_factory.mktemp("localstripe")
    with (
        closing(LocalStripe(directory / "direct")) as direct,
        closing(LocalStripe(directory / "fenced")) as fenced,
    ):
        direct.wait_ready()
        fenced.wait_ready()
        yield {"direct": direct, "fenced": fenced}


@pytest.fixture
def direct(servers, tmp_path, cleanup):
    stripe, home = servers["direct"], tmp_path / "direct"
    stripe.reset()
    return Side(
        stripe, direct_starter(home, {"BASE": stripe.front.url, "STRIPE_API_KEY": KEY}, cleanup), home
    )


@pytest.fixture
def fenced(servers, make_gateway, launch, tmp_path):
    stripe = servers["fenced"]
    stripe.reset()
    config = f"""
        [upstreams.stripe]
        preset = "stripe"
        url = "{stripe.front.url}"
        hosts = ["{HOST}"]
        auth = {{ type = "bearer", secret_file = "key" }}
    """
    gateway = make_gateway(config, {"key": KEY})
    processes = []

    def start(command, *options, env=None):
        processes.append(launch(gateway, command, *options, env={"BASE": f"https://{HOST}", **(env or {})}))
        return processes[-1]

    yield Side(stripe, start, tmp_path / "home")
    assert all(KEY not in process.stdout + process.stderr for process in processes)
    assert KEY not in gateway.log


@pytest.fixture
def compare(direct, fenced):
    """Run a command both ways, check that the output, requests and state agree, and return the results."""

    def observed(side):
        names = ("content-type", "stripe-account", "stripe-version")
        requests = [
            (each.method, each.path, each.body, [each.headers.get(name) for name in names])
            for each in side.stripe.front.requests
        ]
        return requests, [side.stripe.items(collection) for collection in ("customers", "charges", "refunds")]

    def run(command, *options):
        expected = results(direct.start(command))
        process = fenced.start(command, *options)
        assert results(process) == expected
        assert "ringfence:" not in process.stderr
        assert observed(fenced) == observed(direct)
        return expected

    return run


@pytest.mark.matrix
@libraries("node")
def test_customers_are_created_updated_listed_and_deleted(compare, fenced, tenant, library):
    create = 'api.customers.create({"email": "a+b@example.test", "metadata": {"plan": "Größe & more"}})'
    command = library.command(
        create,
        create,
        create,
        'api.customers.update(results[0].id, {"description": "first", "metadata": {"seats": "3"}})',
        "api.customers.retrieve(results[0].id)",
        'all_ids(api.customers.list({"limit": 2}))',
        "delete_customer(results[1].id)",
        "api.customers.retrieve(results[1].id)",
    )
    *created, _, retrieved, listed, _, missing = compare(command, "--allow", "stripe/customers/**")
    first, second, third = (customer["id"] for customer in created)
    assert retrieved["metadata"] == {"plan": "Größe & more", "seats": "3"}
    assert listed == [first, second, third]
    assert (missing["error"], missing["status"]) == ("InvalidRequestError", 404)
    assert [customer["id"] for customer in fenced.stripe.items("customers")] == [first, third]
    assert operations(tenant) == sorted(
        [
            *[("stripe/customers", "create", "succeeded")] * 3,
            (f"stripe/customers/{first}", "update", "succeeded"),
            (f"stripe/customers/{second}", "delete", "succeeded"),
        ]
    )


@pytest.mark.matrix
@libraries("node")
def test_a_charge_is_made_expanded_and_refunded(compare, fenced, tenant, library):
    command = library.command(
        f'api.tokens.create({{"card": {json.dumps(CARD)}}})',
        'api.customers.create({"source": results[0].id})',
        'api.charges.create({"customer": results[1].id, "amount": 5000, "currency": "eur"})',
        'api.refunds.create({"charge": results[2].id, "amount": 1250})',
        'api.charges.retrieve(results[2].id, {"expand": ["customer", "balance_transaction"]})',
        'api.customers.retrieve(results[1].id, {"expand": ["default_source"]})',
        'api.refunds.list({"charge": results[2].id})',
    )
    *_, charge, customer, refunds = compare(command)
    assert (charge["amount_refunded"], charge["balance_transaction"]["amount"]) == (1250, 5000)
    assert customer["default_source"]["last4"] == "4242"
    assert [each["amount"] for each in refunds["data"]] == fenced.refunds() == [1250]
    assert operations(tenant) == [
        ("stripe/charges", "create", "succeeded"),
        ("stripe/customers", "create", "succeeded"),
        *REFUNDED,
        ("stripe/tokens", "create", "succeeded"),
    ]


@pytest.mark.matrix
@libraries("node")
def test_a_declined_card_raises_the_same_error_and_is_recorded_as_failed(compare, tenant, library):
    command = library.command(
        f'api.tokens.create({{"card": {json.dumps({**CARD, "number": "4000000000000341"})}}})',
        'api.customers.create({"source": results[0].id})',
        'api.charges.create({"customer": results[1].id, "amount": 5000, "currency": "eur"})',
    )
    declined = compare(command)[-1]
    assert (declined["error"], declined["code"]) == ("CardError", "card_declined")
    assert ("stripe/charges", "create", "failed") in operations(tenant)


@libraries("node")
def test_a_connected_account_must_be_in_the_allow_list(compare, fenced, library):
    def steps(account):
        options = f'on_account("{account}")'
        return library.command(
            f'api.customers.create({{"name": "new"}}, {options})',
            f'api.customers.list({{"limit": 1}}, {options})',
        )

    allow = ("--allow", "stripe/customers/**", "--allow", "stripe/accounts/acct_1")
    compare(steps("acct_1"), *allow)
    write, read = results(fenced.start(steps("acct_2"), *allow))
    for error in (write, read):
        assert (error["status"], error["code"]) == (403, "outside_allowance")
        assert "stripe/accounts/acct_2" in error["message"]
    assert [request.headers["stripe-account"] for request in fenced.stripe.front.requests] == ["acct_1"] * 2


@libraries("python")
def test_a_refund_waits_for_approval_and_happens_once(fenced, tenant, library):
    tenant.set_rules(GATED)
    charge = fenced.stripe.charge(5000)
    process = fenced.start(library.command(refund(charge)))
    approval = pending_approval(tenant, process)
    view = approval["command"]["$request"]["view"]
    fields = dict(view["fields"])
    assert "1250" in fields["amount"] and charge in fields["charge"]
    assert approval["command"]["amount"] == "1250"
    assert "1250" in view["summary"]
    assert not view.get("missing") and not view.get("warnings"), view
    assert process.running and fenced.stripe.front.requests == []

    approve(tenant, approval)
    [result] = results(process)
    assert [result] == fenced.stripe.items("refunds") and result["amount"] == 1250
    [request] = fenced.stripe.front.requests
    assert request.headers["idempotency-key"]
    assert operations(tenant) == REFUNDED


@pytest.mark.matrix
@libraries("node")
def test_a_refund_happens_once_if_the_library_retries_while_it_waits(fenced, tenant, library):
    tenant.set_rules(GATED)
    process = fenced.start(library.command(refund(fenced.stripe.charge(5000))), env=IMPATIENT)
    approval = pending_approval(tenant, process)
    wait_for_retries(process, 2)
    assert pending_approval(tenant, process)["id"] == approval["id"]
    assert fenced.stripe.front.requests == []

    approve(tenant, approval)
    assert results(process) == fenced.stripe.items("refunds")
    assert fenced.refunds() == [1250]
    assert operations(tenant) == REFUNDED


@pytest.mark.matrix
@libraries("python")
def test_a_refund_happens_once_if_the_library_retries_a_slow_response(fenced, tenant, library):
    # Unlike Stripe, localstripe ignores idempotency keys, so it would execute a second copy.
    response = fenced.stripe.hold_next_response()
    process = fenced.start(library.command(refund(fenced.stripe.charge(5000))), env=IMPATIENT)
    wait_while_running(process, "the refund exists", fenced.refunds)
    wait_for_retries(process, 1)
    response.set()
    assert results(process) == fenced.stripe.items("refunds")
    assert fenced.refunds() == [1250]
    assert operations(tenant) == REFUNDED


@pytest.mark.matrix
@libraries("node")
def test_a_programs_own_key_is_replayed_in_a_later_run(fenced, library):
    charge = fenced.stripe.charge(5000)
    step = 'api.refunds.create({{"charge": "{}", "amount": {}}}, with_key("ticket-7"))'
    first, again, changed = (
        results(fenced.start(library.command(step.format(charge, amount))))[0] for amount in (1250, 1250, 9)
    )
    assert first == again and first["amount"] == 1250
    assert "key" in changed["message"] and 400 <= changed["status"] < 500
    assert fenced.refunds() == [1250]


@pytest.mark.matrix
@libraries("python")
def test_a_denial_is_raised_with_its_reason(fenced, tenant, library):
    tenant.set_rules(GATED)
    process = fenced.start(library.command(refund(fenced.stripe.charge(5000))))
    deny(tenant, pending_approval(tenant, process), "the order was delivered")
    [error] = results(process)
    assert (error["error"], error["status"], error["code"]) == ("APIError", 409, "approval_denied")
    assert "the order was delivered" in error["message"]
    assert fenced.stripe.front.requests == []


@pytest.mark.matrix
@pytest.mark.parametrize("path", ["/v1/charges/{}/refund", "/v1/charges/{}/refunds", "/v1/refunds/"])
def test_every_path_that_refunds_needs_the_approval(fenced, tenant, path):
    tenant.set_rules(GATED)
    process = fenced.start(LIBRARIES["python"].command(f'post("{path.format("ch_1")}", {{"amount": 1250}})'))
    approval = pending_approval(tenant, process)
    assert (approval["resource"], approval["action"]) == ("stripe/refunds", "refund")
    assert "1250" in dict(approval["command"]["$request"]["view"]["fields"])["amount"]
    assert fenced.stripe.front.requests == []


@pytest.mark.matrix
@libraries("node")
def test_a_request_outside_the_allow_list_is_raised_with_the_reason(fenced, library):
    command = library.command(refund(fenced.stripe.charge(5000)), "api.refunds.list()")
    process = fenced.start(command, "--allow", "stripe/customers/**")
    write, read = results(process)
    for error in (write, read):
        assert (error["error"], error["status"], error["code"]) == (
            "PermissionError",
            403,
            "outside_allowance",
        )
        assert "stripe/refunds" in error["message"]
    assert process.stderr.count("was rejected: outside_allowance") == 2
    assert fenced.stripe.front.requests == []


@pytest.mark.matrix
@libraries("node")
def test_a_stale_update_is_rejected_until_the_customer_is_read_again(fenced, library):
    customer = fenced.stripe.create("customers", name="old")
    read = f'api.customers.retrieve("{customer}")'
    mine, theirs = (
        f'api.customers.update("{customer}", {{"name": "{name}"}})' for name in ("mine", "theirs")
    )
    process = fenced.start(library.command(read, "pause()", mine, read, mine))
    wait_while_running(process, "the customer is read", lambda: process.stdout)
    results(fenced.start(library.command(theirs)))
    (fenced.home / "resume").touch()
    _, _, stale, current, updated = results(process)
    assert (stale["status"], stale["code"]) == (412, "stale_version")
    assert (current["name"], updated["name"]) == ("theirs", "mine")


@pytest.mark.matrix
def test_the_module_level_python_api_works(compare):
    program = """
import os, stripe
stripe.enable_telemetry = False
stripe.api_key, stripe.api_base = os.environ["STRIPE_API_KEY"], os.environ["BASE"]
print(f'"{stripe.Customer.create(name="new").delete().id}"')
"""
    [deleted] = compare([installed("stripe", "bin/python"), "-c", program])
    assert deleted.startswith("cus_")


@pytest.mark.matrix
def test_an_existing_sitecustomize_still_runs(fenced, tmp_path):
    site = tmp_path / "site"
    site.mkdir()
    (site / "sitecustomize.py").write_text("NAME = 'own'\nprint('\"customized\"')")
    (site / "neighbour.py").write_text("NAME = 'importable'")
    command = LIBRARIES["python"].command(
        "[sitecustomize.NAME, neighbour.NAME]",
        "api.customers.list().data",
        first="import neighbour, sitecustomize",
    )
    assert results(fenced.start(command, env={"PYTHONPATH": site})) == [
        "customized",
        ["own", "importable"],
        [],
    ]


@pytest.mark.matrix
def test_existing_node_options_still_apply(fenced, tmp_path):
    hook = tmp_path / "own hook.cjs"
    hook.write_text("globalThis.hooked = true;")
    env = {"NODE_OPTIONS": f'--stack-trace-limit=37 --require "{hook}"'}
    command = LIBRARIES["node"].command("[globalThis.hooked, Error.stackTraceLimit]", "api.customers.list()")
    settings, customers = results(fenced.start(command, env=env))
    assert (settings, customers["data"]) == ([True, 37], [])


def test_the_command_cannot_see_the_key(fenced):
    _, variables = results(
        fenced.start(LIBRARIES["python"].command("api.customers.list()", "dict(os.environ)"))
    )
    assert [request.headers["authorization"] for request in fenced.stripe.front.requests] == [f"Bearer {KEY}"]
    assert variables["STRIPE_API_KEY"] and variables["STRIPE_SECRET_KEY"]
    assert KEY not in json.dumps(variables)
