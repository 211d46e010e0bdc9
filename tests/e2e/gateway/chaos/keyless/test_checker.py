"""The checker notices when an assumption is broken."""

import pytest

from .checker import COUNTER, FAULT_EVENTS, JOURNAL, OUTSIDER, TICKETS, unexercised

pytestmark = pytest.mark.matrix


def test_run_without_faults_is_rejected(make_scenario):
    scenario = make_scenario()
    for _ in range(5):
        scenario.await_write(COUNTER)
    assert scenario.finish() == {}
    # A timeout on a busy machine is a fault too, and can leave a write unknown.
    unconfirmed = scenario.store.counter - scenario.events["counter succeeded"]
    assert 0 <= unconfirmed <= scenario.events["counter unknown"]
    assert set(FAULT_EVENTS) & set(unexercised(scenario.events))


def test_route_without_the_stale_check_is_detected(make_scenario):
    scenario = make_scenario(stale_check=False)
    with scenario.held("before write", COUNTER):
        scenario.await_write(COUNTER)
    assert "lost update" in scenario.finish()


@pytest.mark.parametrize("etag", ["compare", ""], ids=["no pin", "no check"])
def test_route_that_overwrites_an_outside_writer_is_detected(make_scenario, etag):
    scenario = make_scenario(etag=etag)
    # The held write is harmless if it times out.
    for _ in range(3):
        scenario.write_from_outside("before send", COUNTER)
    overwritten, _ = scenario.finish()["lost update"]
    assert overwritten.agent == OUTSIDER


def test_proxy_that_resends_a_create_is_detected(make_scenario):
    scenario = make_scenario()
    scenario.network.resends = True
    scenario.drop("after send", TICKETS)
    assert "duplicate" in scenario.finish()


def test_settle_time_that_is_too_short_is_detected(make_scenario):
    scenario = make_scenario(settle_ms=1)
    for _ in range(3):
        scenario.cut_response("later", JOURNAL)
    assert "reordered" in scenario.finish()
