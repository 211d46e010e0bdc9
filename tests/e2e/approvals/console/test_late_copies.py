"""Through the gateway, a write with a summary survives a lost rejection, and its first copy never lands."""

from contextlib import closing

import pytest

from approvals.rules.tenant import Tenant
from harness import wait_until
from harness.gateway import Reply
from jobs.together.relay import Relay

from .inventory import ROWS, TIMEOUT_S, Inventory, Write

LOST = Reply(None)


class RelayedInventory(Inventory):
    def _start_gateway(self):
        self.relay = self.enter_context(closing(Relay(self.url)))
        self.url = self.relay.url
        super()._start_gateway()


@pytest.fixture(scope="module")
def inventory(cluster, postgres, tmp_path_factory):
    with RelayedInventory() as inventory:
        yield inventory.start(Tenant(cluster), postgres.create_database(), tmp_path_factory.mktemp("late"))


def test_a_copy_that_arrives_after_the_lookup_is_fenced_out(inventory):
    """The lookup follows the resend, which has the same lease. So only it can have fenced the copy out."""
    inventory.tenant.set_rules({"scope": "shop/port/1", "approval": "per_operation"})
    inventory.db.execute(ROWS + "; DELETE FROM port WHERE id > 1")
    late = []

    def delay(first_copy):
        def follow(lookup):
            found = lookup()
            late.append(first_copy())
            return found

        def overtake(resend):
            inventory.relay.at_next("LOOKUP", 1, follow)
            return resend()

        inventory.relay.at_next("DELETE", 1, overtake)
        return LOST

    inventory.relay.at_next("DELETE", 1, delay)
    agent = inventory.run_under_exec(Write("DELETE", "/devices/1"))
    [approval] = wait_until("a person is asked", inventory.approvals, TIMEOUT_S)
    assert "Delete device core-1 and port eth1" in inventory.cli("approval", "show", approval)

    assert b"stale_fence" in late[0].body
    assert inventory.value("SELECT count(*) FROM device") == 1

    operation = inventory.tenant.approver.call("GET", f"/v1/approvals/{approval}")["operation_id"]
    inventory.tenant.approve(inventory.tenant.admin.call("GET", f"/v1/operations/{operation}"))
    assert agent.wait(TIMEOUT_S) == 0, agent.stdout + agent.stderr
    assert (inventory.value("SELECT count(*) FROM device"), inventory.approvals()) == (0, [approval])
