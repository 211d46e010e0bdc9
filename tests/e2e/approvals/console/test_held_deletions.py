"""A rule on `create` or `delete` holds a route that makes such a change under another action."""

from dataclasses import replace

import pytest

from approvals.rules.tenant import Tenant

from .inventory import ROWS, TIMEOUT_S, Inventory, Write
from .test_approved_writes import approve

BULK = Write("POST", "/devices/bulk-delete", [1], read="/devices")
TITLE = "Delete device core-1 and 48 ports"
PORTS = "SELECT count(*) FROM port"
RULE = {"scope": "shop/**", "actions": ["delete"], "approval": "per_operation"}


@pytest.fixture(scope="module")
def service(cluster, postgres, tmp_path_factory):
    with Inventory() as service:
        yield service.start(Tenant(cluster), postgres.create_database(), tmp_path_factory.mktemp("inventory"))


@pytest.fixture
def inventory(service):
    service.db.execute(ROWS)
    service.tenant.set_rules(RULE)
    return service


def test_a_job_whose_lease_omits_delete_asks_once(inventory):
    job = inventory.assign("tidy-up", actions=["post", "edit"])
    assert inventory.attempt(job, Write("PUT", "/products/1", {"cents": 9})) == []

    job = inventory.assign("remove", actions=["post"])
    assert inventory.attempt(job, BULK) and inventory.value(PORTS) == 48
    assert approve(inventory) == [TITLE]
    assert inventory.attempt(inventory.resume(job), BULK) == [] and inventory.value(PORTS) == 0


@pytest.mark.matrix
def test_a_route_without_a_summary_names_its_resources(inventory):
    job, write = inventory.assign("plain", actions=["post"]), replace(BULK, path="/plain/devices")
    assert inventory.attempt(job, write) and inventory.value(PORTS) == 48
    assert approve(inventory) == ["Delete shop/device/1 and 48 resources in shop/port"]
    assert inventory.attempt(inventory.resume(job), write) == [] and inventory.value(PORTS) == 0


@pytest.mark.matrix
def test_exec_asks_once_for_a_creation_without_a_summary(inventory):
    inventory.tenant.set_rules(
        {"scope": "shop/payout/**", "actions": ["create"], "approval": "per_operation"}
    )
    agent = inventory.run_under_exec(Write("POST", "/plain/payouts", {"cents": 5}, read="/devices"))
    assert approve(inventory) == ["Create 1 resource in shop/payout"]
    assert agent.wait(TIMEOUT_S) == 0 and inventory.value("SELECT count(*) FROM payout") == 1


@pytest.mark.matrix
@pytest.mark.parametrize("actions", [["delete"], ["delete", "post"]], ids=["deletion", "route too"])
def test_exec_asks_once(inventory, actions):
    inventory.tenant.set_rules(RULE | {"actions": actions})
    agent = inventory.run_under_exec(BULK)
    assert approve(inventory) == [TITLE]
    assert agent.wait(TIMEOUT_S) == 0 and inventory.value(PORTS) == 0


@pytest.mark.matrix
def test_a_denied_deletion_asks_nobody(inventory):
    inventory.tenant.set_rules({"scope": "shop/port/**", "when": ["delete"], "deny": True})
    agent = inventory.run_under_exec(BULK)
    assert agent.wait(TIMEOUT_S) != 0 and "a rule denies the action `delete`" in agent.stdout
    assert inventory.value(PORTS) == 48
