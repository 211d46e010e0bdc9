"""OpenTofu with faults at its state store, directly and under `exec`."""

import shutil

import pytest

from ..presets.terraform_support import APPLY, ENV, PASSWORD, store_config, succeeded
from ..presets.terraform_support import checkout as checkout
from ..presets.terraform_support import initialized as initialized
from ..presets.terraform_support import start as start
from ..presets.terraform_support import store as store
from ..real.support import program, run_client
from .comparison import compare, observe
from .injector import LOST_RESPONSE, NETWORK_FAULTS, error, matching

pytestmark = pytest.mark.matrix

FAULTS = NETWORK_FAULTS | {
    **{str(status): error(status) for status in (400, 401, 403, 409, 500, 502, 503)},
    "429": error(429, headers={"Retry-After": "1"}),
    "504-after-landing": error(504, lands=True),
}


@pytest.fixture
def injector(make_injector, store):
    return make_injector(store.respond, stall_s=4)


@pytest.fixture
def settle_ms():
    """By default, a write that waits for another to settle fails its test."""
    return 3_600_000


@pytest.fixture
def gateway(make_gateway, injector, settle_ms):
    config = store_config(injector.url) + f"\ntimeout_ms = 3000\nsettle_ms = {settle_ms}"
    return make_gateway(config, {"password": PASSWORD})


@pytest.fixture
def apply_both_ways(injector, checkout, initialized, start):
    """Compare two applies that meet the same fault. Saving the same state again is not a second effect."""

    def apply(fault, method, times=1):
        def count():
            return len({each.body for each in injector.accepted()})

        home = checkout("direct")
        shutil.copytree(initialized, home / ".terraform")
        env = ENV | {
            "TF_HTTP_ADDRESS": f"{injector.url}/direct",
            "TF_HTTP_USERNAME": "tofu",
            "TF_HTTP_PASSWORD": PASSWORD,
            "TF_VAR_owner": "direct",
        }
        injection = injector.inject(fault, matching(method), times=times)
        finished = run_client(home, program("tofu", "opentofu"), "apply", "-auto-approve", **env)
        direct = observe(finished, injection, count)
        injector.reset()
        injection = injector.inject(fault, matching(method), times=times)
        fenced = observe(start("first", APPLY), injection, count)
        compare(direct, fenced)
        return fenced

    return apply


@pytest.mark.parametrize("fault", FAULTS)
def test_a_fault_in_a_save_is_never_worse(apply_both_ways, fault):
    fenced = apply_both_ways(FAULTS[fault], "POST")
    assert fenced.succeeded == (fault not in ("400", "401", "403", "409")), fenced.output


@pytest.mark.parametrize("fault", ["lost-response", "timeout-before-landing", "429", "503"])
def test_a_fault_in_a_read_is_never_worse(apply_both_ways, fault):
    assert apply_both_ways(FAULTS[fault], "GET").succeeded


@pytest.mark.parametrize("fault", ["lost-response", "429", "500", "503"])
def test_a_save_that_succeeds_on_its_last_retry_is_never_worse(apply_both_ways, fault):
    assert apply_both_ways(FAULTS[fault], "POST", times=2).succeeded


@pytest.mark.parametrize("fault", ["lost-response", "504-after-landing", "429"])
def test_the_next_apply_does_not_wait_after_a_save_whose_outcome_is_known(injector, start, fault):
    injection = injector.inject(FAULTS[fault])
    succeeded(start("first", APPLY))
    assert injection.fired.is_set()
    assert "1 added, 0 changed, 1 destroyed" in succeeded(start("second", APPLY))


@pytest.mark.parametrize("settle_ms", [3000])
def test_the_next_apply_succeeds_once_a_save_with_status_503_has_settled(injector, start):
    # The protocol defines no errors, and a proxy can send this one after it has forwarded the request.
    injection = injector.inject(FAULTS["503"])
    succeeded(start("first", APPLY))
    assert injection.fired.is_set()
    assert "1 added, 0 changed, 1 destroyed" in succeeded(start("second", APPLY))


@pytest.mark.parametrize("method", ["LOCK", "POST", "UNLOCK"])
def test_an_apply_survives_a_lost_response_of_the_gateway(make_injector, gateway, injector, start, method):
    link = make_injector(gateway.url)
    injection = link.inject(LOST_RESPONSE, matching(method))
    succeeded(start("first", APPLY, env={"RINGFENCE_GATEWAY_URL": link.url}))
    assert injection.fired.is_set()
    assert "No changes" in succeeded(start("first", "tofu plan"))
