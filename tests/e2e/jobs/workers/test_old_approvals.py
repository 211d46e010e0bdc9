"""Jobs that stay paused until the cluster has evicted their expired requests for approval."""

import pytest
import ringfence
from ringfence import ApprovalPending, Gone, Stale

from approvals.rules.tenant import Tenant
from compat.clock import backdated
from harness import wait_until

from .order import Order
from .shop import GuardedShop
from .test_approvals import Inbox, ship

# Log time advances by at most a second per entry, so the shortest retention takes 86,400 entries.
pytestmark = pytest.mark.long
FAST_CLOCK = {"FAKETIME": "+0 x1000", "FAKETIME_DONT_FAKE_MONOTONIC": "0"}


def pass_retention(tenant, operation):
    [node], path = tenant.cluster.nodes, f"/v1/operations/{operation}"
    node.stop()
    node.env = backdated(0) | FAST_CLOCK
    node.start()
    wait_until(
        "the operation is evicted", lambda: tenant.orchestrator.send("GET", path).status_code == 404, 800
    )
    node.kill()
    node.env = {}
    node.start().wait_ready()


class Job:
    """A job whose one step needs an approval, for a run-once function or for its own write."""

    def __init__(self, inbox, is_once):
        self.inbox, self.order, self.is_once, self.calls = inbox, inbox.order, is_once, []

    def write(self, lease):
        def call_once():
            lease.once(self.order.resource, self.order.name, lambda: self.calls.append("ship"))

        lease.step("ship", call_once) if self.is_once else ship(self.order, lease)

    def let_request_expire(self):
        self.inbox.require(approve_within_ms=1000)
        self.order.assign()
        lease = self.order.take()
        with pytest.raises(ApprovalPending):
            self.write(lease)
        lease.pause()
        wait_until("the request expires", lambda: not self.inbox.requests(state="pending"))

    def finish(self, order):
        """Run the step in the job of `order`."""
        self.inbox.require()
        order.assign()
        with order.take() as lease:
            with pytest.raises(ApprovalPending):
                self.write(lease)
            self.inbox.approve()
            self.write(lease)


def test_job_asks_again_unless_its_slot_has_had_an_effect(make_cluster, postgres, upstream, drivers, cleanup):
    tenant = Tenant(make_cluster(1, config={"operations.retention_days": 1}))
    client, approver = (
        cleanup.enter_context(ringfence.Client(tenant.cluster.urls, role.token, timeout=60))
        for role in (tenant.orchestrator, tenant.approver)
    )
    shop = cleanup.enter_context(GuardedShop(postgres.create_database(), upstream, tenant))

    def paused_job(sdk, is_once=True, expiries=1):
        job = Job(Inbox(tenant, approver, Order(drivers(sdk), tenant, client, shop)), is_once)
        for _ in range(expiries):
            job.let_request_expire()
        return job

    def overtaken_job(sdk):
        job = paused_job(sdk)
        job.finish(Order(drivers(sdk), tenant, client, shop, scope=lambda _: job.order.resource))
        return job

    sdks = ("python", "typescript")
    waiting = [paused_job(sdk, is_once=False) for sdk in sdks]
    waiting += [paused_job(sdk, expiries=count) for sdk in sdks for count in (1, 2)]
    overtaken = [overtaken_job(sdk) for sdk in sdks]

    tenant.set_rules({"scope": "alone/1", "approval": "per_operation", "approve_within_ms": 1000})
    without_job = client.once("alone/1", "write", slot="alone")(lambda: pytest.fail("the slot has ended"))
    with pytest.raises(Stale) as expired:
        without_job()
    pass_retention(tenant, expired.value.problem["operation"])

    with pytest.raises(Gone):
        without_job()
    for job in overtaken:
        with pytest.raises(Gone):
            job.finish(job.order)
        assert job.calls == ["ship"]
    for job in waiting:
        job.finish(job.order)
        assert job.calls + job.order.effects == ["ship"]
