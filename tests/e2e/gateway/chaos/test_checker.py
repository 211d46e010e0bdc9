"""The checker notices when an assumption is broken."""

import pytest

from harness import wait_until

from .checker import FAULT_EVENTS, unexercised
from .ledger import KEYED, LOOKUP, PLAIN, SSH, VERSIONED

pytestmark = pytest.mark.matrix


@pytest.fixture
def scenario(make_scenario):
    return make_scenario()


def test_run_without_faults_is_rejected(scenario):
    scenario.await_write(PLAIN)
    assert scenario.finish() == {}
    # A timeout on a busy machine is a fault too, and can cause some of these.
    assert set(FAULT_EVENTS) & set(unexercised(scenario.events))


def test_proxy_that_resends_is_detected(scenario):
    scenario.network.resends = True
    scenario.drop("after send", PLAIN)
    assert "duplicate" in scenario.finish()


def test_false_idempotency_declaration_is_detected(scenario):
    scenario.ledger.honors_keys = False
    scenario.await_write(KEYED)
    scenario.drop("after send", KEYED)
    assert "duplicate" in scenario.finish()


@pytest.mark.parametrize(("point", "violation"), [("before send", "lost"), ("after send", "phantom")])
def test_wrong_resolve_is_detected(scenario, point, violation):
    scenario.took_effect = lambda operation: not scenario.ledger.find_or_abort(operation)
    scenario.drop(point, PLAIN)
    assert {violation, "misrecorded"} <= scenario.finish().keys()


def test_resolve_of_a_write_in_flight_is_detected(scenario):
    scenario.took_effect = lambda operation: False
    with scenario.held("before send", PLAIN):
        scenario.await_write(PLAIN)
    assert "reordered" in scenario.finish()


def test_proxy_that_finishes_a_cut_response_is_detected(scenario):
    scenario.network.finishes_responses = True
    scenario.cut_response("later", PLAIN)
    assert "reordered" in scenario.finish()


def test_false_unique_version_declaration_is_detected(scenario):
    scenario.ledger.checks_versions = False
    scenario.drop("after send", VERSIONED)
    assert "duplicate" in scenario.finish()


def test_lookup_that_confirms_any_write_is_detected(scenario):
    scenario.ledger.looks_up = False
    scenario.drop("before send", LOOKUP)
    assert {"lost", "misrecorded"} <= scenario.finish().keys()


def test_ssh_command_that_continues_in_the_background_is_detected(scenario, sshd):
    (sshd.home / "detach").touch()
    # These commands are acknowledged before they write, so only the ledger shows their progress.
    history = scenario.ledger.history
    with scenario.held("before send", SSH):
        fence = int(scenario.network.held.headers["ringfence-fence"])
        scenario.await_write(SSH)
        wait_until("a later holder writes", lambda: any(effect.fence > fence for effect in history))
    wait_until("the held command writes", lambda: any(effect.fence == fence for effect in history))
    assert "reordered" in scenario.finish()
