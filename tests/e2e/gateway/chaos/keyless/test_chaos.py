"""Transparent mode's guarantees hold under faults."""

import itertools
import random

import pytest

from harness import wait_until

from ..faults import APPLIED
from .checker import COUNTER, JOURNAL, RESOURCES, TICKETS, unexercised
from .network import POINTS
from .workload import SOAK_AGENTS

OUTSIDE_CHANCE = 0.1
OUTSIDE_EVENTS = {"outside change reported", "condition failed", "counter succeeded", "counter unknown"}


@pytest.fixture
def cluster(make_cluster):
    """Three nodes, so that leadership can change."""
    return make_cluster()


def race_for_the_counter(scenario):
    """Run until every agent of the counter has incremented it."""
    scenario.workload.focus = COUNTER

    def has_finished():
        writers = {effect.agent for effect in scenario.store.history if effect.resource == COUNTER}
        return scenario.workload.finished() or len(writers) == SOAK_AGENTS[COUNTER]

    wait_until("each run has incremented the counter", has_finished, timeout_s=300)


@pytest.mark.long
def test_each_kind_of_fault_leaves_writes_unique_and_in_order_and_loses_no_update(make_scenario):
    scenario = make_scenario()
    scenario.change_leader("after write", JOURNAL)
    scenario.provoke(
        {
            "tickets replayed": (scenario.disconnect, "before report", TICKETS),
            "journal replayed": (scenario.kill, "after report", JOURNAL),
            "counter replayed": (scenario.disconnect, "after report", COUNTER),
            "tickets unknown": (scenario.drop, "after send", TICKETS),
            "journal applied late": (scenario.stall_response, "later", JOURNAL),
            "counter applied late": (scenario.cut_response, "later", COUNTER),
            "journal discarded": (scenario.kill, "before send", JOURNAL),
            "counter discarded": (scenario.pause, "before send", COUNTER),
            "counter resent": (scenario.drop, "after send", COUNTER),
        }
    )
    assert scenario.finish() == {}
    assert unexercised(scenario.events) == []


@pytest.mark.long
@pytest.mark.timeout(2400)
def test_writes_take_effect_once_in_order_and_lose_no_update(make_scenario):
    scenario = make_scenario(is_soak=True)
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


def test_a_pinned_route_loses_no_update_of_an_outside_writer(make_scenario):
    scenario = make_scenario(etag="pin")
    scenario.store.outside_chance = OUTSIDE_CHANCE
    scenario.provoke(
        {
            "outside change reported": (scenario.write_from_outside, "before check", COUNTER),
            "condition failed": (scenario.write_from_outside, "before send", COUNTER),
            "counter unknown": (scenario.write_from_outside_and_drop, "after send", COUNTER),
        }
    )
    scenario.kill("after check", COUNTER)
    assert scenario.finish() == {}
    assert scenario.events.keys() >= OUTSIDE_EVENTS


@pytest.mark.long
@pytest.mark.timeout(2400)
def test_no_fault_makes_a_pinned_route_lose_an_update_of_an_outside_writer(make_scenario):
    scenario = make_scenario(etag="pin")
    scenario.store.outside_chance = OUTSIDE_CHANCE
    faults = [scenario.kill, scenario.pause, scenario.drop, scenario.change_leader, scenario.disconnect]
    faults += [scenario.write_from_outside, scenario.write_from_outside_and_drop]
    points = ["before check", "after check", *(point for point, resource in POINTS if resource == COUNTER)]
    schedule = list(itertools.product(faults, points))
    schedule += itertools.product([scenario.stall_response, scenario.cut_response], APPLIED)
    random.shuffle(schedule)
    for fault, point in schedule:
        print(fault.__name__, point)
        fault(point, COUNTER)
    assert scenario.finish() == {}
    print(f"{len(schedule)} faults, counter {scenario.store.counter}, {dict(scenario.events)}")
    assert scenario.events.keys() >= OUTSIDE_EVENTS
