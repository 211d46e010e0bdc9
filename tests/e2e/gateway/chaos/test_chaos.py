"""The gateway's guarantees hold under faults, and the checker notices when an assumption is broken."""

import itertools
import random
from contextlib import closing

import pytest

from harness import Cluster

from .checker import unexercised
from .ledger import KEYED, PLAIN, RESOURCES
from .network import POINTS
from .scenario import Scenario

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, binaries):
    with closing(Cluster(tmp_path_factory.mktemp("chaos"), binaries, 3)) as cluster:
        yield cluster.start()


@pytest.fixture
def scenario(tenant, upstream, make_gateway, cleanup):
    return Scenario(tenant, upstream, make_gateway, cleanup)


def test_writes_take_effect_once_and_in_fence_order(scenario):
    faults = [scenario.kill, scenario.pause, scenario.drop, scenario.change_leader]
    schedule = list(itertools.product(faults, POINTS, RESOURCES))
    random.shuffle(schedule)
    for fault, point, resource in schedule:
        print(fault.__name__, point, resource)
        fault(point, resource)
    assert scenario.finish() == {}
    print(f"{len(schedule)} faults, {len(scenario.ledger.history)} effects, {dict(scenario.events)}")
    assert unexercised(scenario.events) == []


def test_run_without_faults_is_rejected(scenario):
    scenario.await_write(PLAIN)
    assert scenario.finish() == {}
    assert unexercised(scenario.events)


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
    assert violation in scenario.finish()


def test_resolve_of_a_write_in_flight_is_detected(scenario):
    scenario.took_effect = lambda operation: False
    with scenario.held("before send", PLAIN):
        scenario.await_write(PLAIN)
    assert "reordered" in scenario.finish()
