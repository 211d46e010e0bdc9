"""Stripe's libraries meet faults and share idempotency keys, directly and under `exec`."""

import json
import shlex
import threading
from contextlib import closing

import pytest

from harness import wait_until
from harness.gateway import Reply
from harness.selection import in_ci

from ..collisions.rows import Case
from ..presets.exec_support import operations, output
from ..presets.stripe_mock import CARD, KEY, LocalStripe
from ..presets.stripe_programs import LIBRARIES
from .faulty_site import NEVER_SETTLES, FaultySite, cases
from .injector import LOST_REQUEST, LOST_RESPONSE, NETWORK_FAULTS, Fault, error, is_write
from .stripe_keys import KEY_IN_USE, IdempotentApi, stripe_error

HOST = "api.stripe.example.test"
# The mock's IDs come from a fixed seed.
CUSTOMER, DECLINED = "cus_CrUZoL8g5ubbbP", "cus_sL4F28GzL2cEpV"
CHARGE = json.dumps({"customer": CUSTOMER, "amount": 500, "currency": "eur"})
ORDER = f'api.charges.create({CHARGE}, with_key("order-42"))'
UPDATE = f'api.customers.update("{CUSTOMER}", {{"name": "new"}})'
NEXT_UPDATE = f"curl -fsS $BASE/v1/customers/{CUSTOMER} -d name=next"
WRITES = {"charge": f"api.charges.create({CHARGE})", "update": UPDATE}
FAULTS = NETWORK_FAULTS | {
    "key-in-use": Fault(False, KEY_IN_USE),
    "lock-timeout": Fault(False, stripe_error(429, "invalid_request_error", "lock_timeout", True)),
    "rate-limit": Fault(False, stripe_error(429, "invalid_request_error", "rate_limit")),
    "retryable-400": Fault(False, stripe_error(400, "invalid_request_error", should_retry=True)),
    "dependency-failed": Fault(False, stripe_error(424, "api_error")),
    "unavailable": Fault(False, stripe_error(503, "api_error", should_retry=True)),
    "bad-gateway-after-landing": error(502, {"error": {"type": "api_error"}}, lands=True),
}


class StripeSite(FaultySite):
    """The card of CUSTOMER can be charged, and that of DECLINED cannot."""

    def __init__(self, request, stripe):
        super().__init__(request, Case.RUN)
        self.stripe, self.api = stripe, IdempotentApi(stripe.forward)
        self.injector, self.is_write = request.getfixturevalue("make_injector")(self.api), is_write
        self.upstream = f"""
            [upstreams.stripe]
            preset = "stripe"
            url = "{self.injector.url}"
            hosts = ["{HOST}"]
            auth = {{ type = "bearer", secret_file = "secret" }}
            {NEVER_SETTLES}"""
        self.secret, self.files, self.env = KEY, {".curlrc": ""}, {"BASE": f"https://{HOST}"}
        self.direct_env = {"BASE": self.injector.url, "STRIPE_API_KEY": KEY}
        self.reset()

    def reset(self):
        self.stripe.reset()
        self.api.stored.clear()
        for name, number in {CUSTOMER: CARD["number"], DECLINED: "4000000000000341"}.items():
            source = self.stripe.create("tokens", card={**CARD, "number": number})
            assert self.stripe.create("customers", source=source) == name

    def executions(self):
        replies = (reply for request, reply in self.injector.exchanges if is_write(request))
        return sum(it.status == 200 and "Idempotent-Replayed" not in it.headers for it in replies)

    def keys(self):
        return [request.headers.get("idempotency-key") for request in self.injector.received()]

    def other_principal(self):
        self.tenant.orchestrator = self.tenant.cluster.role("orchestrator", "billing", self.tenant.name)
        return self.new_run("other")

    def same_results(self, *steps, fault=None):
        """Run the steps both ways, and return the results, which must agree."""
        outputs = []
        for actor in (self.direct(), self.agent):
            self.reset()
            if fault:
                self.injector.inject(fault)
            outputs.append([json.loads(line) for line in actor.run(script(*steps)).splitlines()])
        assert outputs[1] == outputs[0]
        return outputs[0]


def script(*steps, library="node"):
    return shlex.join(map(str, LIBRARIES[library].command(*steps)))


def curl_charge(*headers):
    options = " ".join(f"-H {shlex.quote(header)}" for header in headers)
    fields = f"-d customer={CUSTOMER} -d amount=500 -d currency=eur"
    return f"curl -sS --fail-with-body --oauth2-bearer $STRIPE_API_KEY {options} $BASE/v1/charges {fields}"


@pytest.fixture(scope="module")
def localstripe(tmp_path_factory):
    with closing(LocalStripe(tmp_path_factory.mktemp("localstripe") / "server")) as server:
        server.wait_ready()
        yield server


@pytest.fixture
def site(request, localstripe):
    return StripeSite(request, localstripe)


@pytest.mark.matrix
@cases(
    {f"{library}-{write}": FAULTS for library in ("python", "node") for write in WRITES},
)
def test_a_write_is_never_worse_and_does_not_hold_back_the_next(site, write, fault):
    library, name = write.split("-")
    command = f"{script(WRITES[name], library=library)} >result; cat result; grep -q '\"id\"' result"
    site.compare(command, fault, site.executions)
    assert len({*site.keys()}) == 1 and "unknown" not in site.states()
    site.agent.run(NEXT_UPDATE)


@pytest.mark.matrix_except("10")
@pytest.mark.parametrize(
    "key", in_ci(["order-42", '"order 42"', "k" * 255], "order-42", '"order 42"'), ids=len
)
def test_two_principals_and_a_direct_client_with_one_key_make_one_charge(site, key):
    charge = curl_charge(f"Idempotency-Key: {key}")
    responses = {actor.run(charge) for actor in (site.agent, site.other_principal(), site.direct())}
    assert len(site.stripe.items("charges")) == len(responses) == 1
    assert site.keys() == [key] * 3


@pytest.mark.matrix
def test_a_principal_whose_key_is_in_use_gets_the_others_charge(site):
    may_finish = threading.Event()
    site.api.execute = lambda request: may_finish.wait(60) and site.stripe.forward(request)
    site.env = {**site.env, "TIMEOUT_S": "60"}
    commands = [actor.start(script(ORDER)) for actor in (site.agent, site.other_principal())]
    wait_until("both have arrived", lambda: site.injector.exchanges or len(site.api.stored) > 1)
    may_finish.set()
    assert [json.loads(output(each)) for each in commands] == site.stripe.items("charges") * 2


def test_requests_without_a_key_get_one_each_and_keep_it_in_a_resend(site):
    site.injector.inject(LOST_RESPONSE)
    site.agent.run(f"{curl_charge()}; {curl_charge()}")
    first, resent, second = site.keys()
    assert first and first == resent != second
    assert len(site.stripe.items("charges")) == 2


@pytest.mark.matrix
def test_each_connected_account_has_its_own_keys(site):
    for account in ("acct_1", "acct_2", "acct_1"):
        site.agent.run(curl_charge("Idempotency-Key: order-42", f"Stripe-Account: {account}"))
    assert len(site.stripe.items("charges")) == 2


@pytest.mark.matrix
def test_a_key_can_be_used_again_after_a_validation_error(site):
    invalid, charge = site.same_results(ORDER.replace("amount", "amuont"), ORDER)
    assert (invalid["status"], charge["amount"]) == (400, 500)


@pytest.mark.matrix
@pytest.mark.parametrize(
    "fault", in_ci([LOST_RESPONSE, LOST_REQUEST], LOST_RESPONSE), ids=["response", "request"]
)
def test_a_declined_card_is_reported_although_a_message_was_lost(site, fault):
    [declined] = site.same_results(ORDER.replace(CUSTOMER, DECLINED), fault=fault)
    assert declined["code"] == "card_declined" and "unknown" not in site.states()


@pytest.mark.matrix
def test_a_stored_server_error_is_unknown_but_holds_back_nothing(site):
    site.api.execute = lambda _: stripe_error(500, "api_error", should_retry=False)
    assert site.same_results(UPDATE)[0]["status"] == 500
    assert site.states() == ["unknown"]
    site.api.execute = site.stripe.forward
    site.agent.run(NEXT_UPDATE)


@pytest.mark.matrix
@cases({"delete": NETWORK_FAULTS}, "delete-lost-response")
def test_a_deletion_is_never_worse(site, write, fault):
    step = f'{write}_customer("{CUSTOMER}")'
    site.compare(f"{script(step)} | grep '\"id\"'", fault, site.executions)


@pytest.mark.matrix
def test_api_v2_executes_a_failed_request_again(site):
    replies = [stripe_error(424, "api_error"), Reply(200, {"id": "acct_1"})] * 2
    site.api.execute = lambda _: replies.pop(0)
    step = 'api.v2.core.accounts.create({"display_name": "new"}, with_key("signup-7"))'
    failed, created = site.same_results(step, step)
    assert (failed["status"], created["id"]) == (424, "acct_1")


@pytest.mark.matrix
def test_creates_and_updates_are_told_apart_in_every_shape_of_path(site):
    expected = {
        "v1/apple_pay/domains": "create",
        "v1/invoices/create_preview": "create",
        "v1/product_catalog/trial_offers": "create",
        "v1/product_catalog/trial_offers/to_1": "update",
        "v1/tax/transactions/create_reversal": "create",
        "v2/core/accounts": "create",
        "v2/core/accounts/acct_1": "update",
        "v2/core/vault/us_bank_accounts": "create",
        "v2/core/vault/us_bank_accounts/usba_1": "update",
    }
    site.api.execute = lambda _: Reply(200, {})
    site.agent.run(f"curl -fsS -X POST $BASE/'{{{','.join(expected)}}}'")
    assert {each["resource"]: each["action"] for each in operations(site.tenant)} == {
        f"stripe/{path.removeprefix('v1/')}": action for path, action in expected.items()
    }
