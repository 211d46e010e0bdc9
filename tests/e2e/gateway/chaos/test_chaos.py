"""The gateway's guarantees hold under faults."""

import itertools
import random

import pytest

from .checker import unexercised
from .faults import APPLIED
from .ledger import KEYED, LOOKUP, PLAIN, RESOURCES, SSH, VERSIONED
from .network import POINTS

pytestmark = pytest.mark.matrix


@pytest.fixture
def cluster(make_cluster):
    """Three nodes, so that leadership can change."""
    return make_cluster()


def test_each_kind_of_fault_leaves_writes_unique_and_in_fence_order(make_scenario):
    scenario = make_scenario()
    scenario.change_leader("after start", PLAIN)
    scenario.provoke(
        {
            "late": (scenario.kill, "before send", PLAIN),
            "blocked": (scenario.pause, "after start", PLAIN),
            "resolved failed": (scenario.drop, "before send", PLAIN),
            "deduplicated": (scenario.drop, "after send", KEYED),
            "lookup found nothing": (scenario.drop, "before send", LOOKUP),
            "lookup settled a write": (scenario.drop, "after send", LOOKUP),
            "version resend accepted": (scenario.drop, "before send", VERSIONED),
            "version resend rejected": (scenario.drop, "after send", VERSIONED),
            "SSH command resolved": (scenario.drop, "after send", SSH),
            "unfinished response stalled": (scenario.stall_response, "later", PLAIN),
            "unfinished response cut": (scenario.cut_response, "later", PLAIN),
            "replayed": (scenario.kill, "after report", KEYED),
        }
    )
    assert scenario.finish() == {}
    assert unexercised(scenario.events) == []


@pytest.mark.long
@pytest.mark.timeout(2400)
def test_writes_take_effect_once_and_in_fence_order(make_scenario):
    scenario = make_scenario(is_soak=True)
    faults = [scenario.kill, scenario.pause, scenario.drop, scenario.change_leader]
    schedule = [(fault, point, resource) for fault in faults for point, resource in POINTS]
    schedule += itertools.product([scenario.stall_response, scenario.cut_response], APPLIED, RESOURCES)
    random.shuffle(schedule)
    for fault, point, resource in schedule:
        print(fault.__name__, point, resource)
        fault(point, resource)
    assert scenario.finish() == {}
    print(f"{len(schedule)} faults, {len(scenario.ledger.history)} effects, {dict(scenario.events)}")
    assert unexercised(scenario.events) == []
