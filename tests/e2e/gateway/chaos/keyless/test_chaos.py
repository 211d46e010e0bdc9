"""Transparent mode's guarantees hold under faults, and the checker notices when an assumption is broken."""

import itertools
import random
from functools import partial

import pytest

from harness import wait_until

from ..faults import APPLIED
from .checker import COUNTER, FAULT_EVENTS, JOURNAL, RESOURCES, TICKETS, unexercised
from .network import POINTS
from .scenario import Scenario
from .workload import AGENTS

pytestmark = pytest.mark.long


@pytest.fixture
def make_scenario(tenant, upstream, make_gateway, cleanup):
    return partial(Scenario, tenant, upstream, make_gateway, cleanup)


def race_for_the_counter(scenario):
    """Run until every agent of the counter has incremented it."""
    scenario.workload.focus = COUNTER

    def has_finished():
        writers = {effect.agent for effect in scenario.store.history if effect.resource == COUNTER}
        return scenario.workload.finished() or len(writers) == AGENTS[COUNTER]

    wait_until("each run has incremented the counter", has_finished, timeout_s=300)


@pytest.mark.timeout(2400)
def test_writes_take_effect_once_in_order_and_lose_no_update(make_scenario):
    scenario = make_scenario()
    faults = [scenario.kill, scenario.pause, scenario.drop, scenario.change_leader, scenario.disconnect]
    schedule = [(fault, point, resource) for fault in faults for point, resource in POINTS]
    schedule += itertools.product([scenario.stall_response, scenario.cut_response], APPLIED, RESOURCES)
    random.shuffle(schedule)
    for fault, point, resource in schedule:
        print(fault.__name__, point, resource)
        fault(point, resource)
    race_for_the_counter(scenario)
    assert scenario.finish() == {}
    print(f"{len(schedule)} faults, {len(scenario.store.history)} effects, counter {scenario.store.counter}")
    print(dict(scenario.events))
    assert unexercised(scenario.events) == []


def test_run_without_faults_is_rejected(make_scenario):
    scenario = make_scenario()
    race_for_the_counter(scenario)
    assert scenario.finish() == {}
    assert scenario.store.counter == scenario.events["counter succeeded"]
    assert set(FAULT_EVENTS) <= set(unexercised(scenario.events))


def test_route_without_the_stale_check_is_detected(make_scenario):
    scenario = make_scenario(stale_check=False)
    with scenario.held("before write", COUNTER):
        scenario.await_write(COUNTER)
    assert "lost update" in scenario.finish()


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
