"""Gateway writes that one release leaves unfinished and a later one finishes."""

from dataclasses import dataclass

from harness import Api
from harness.gateway import DROP, Gateway, Reply

from .shop import FORM, Shop, Write, assert_executes, error_code
from .workload import HOUR_MS


@dataclass(frozen=True)
class Unfinished:
    """A write, its operation, and its state: `queued`, `pending`, `approved`, `unknown` or `resendable`."""

    write: Write
    operation: str
    state: str


@dataclass(frozen=True)
class Parties:
    """An agent with a lease on the shop, and an approver."""

    shop: Shop
    run: Api
    approver: Api

    def leave_unfinished(self, gateway: Gateway, prefix: str) -> list[Unfinished]:
        form = "transfer[amount]=990000&note=a+b"
        writes = [
            ("queued", Write(f"/shop/orders/{prefix}-queued?b=1&a=2")),
            ("queued", Write(f"/shop/refunds/{prefix}-queued", '{"ticket": 8.0}')),
            ("pending", Write(f"/bank/payouts/{prefix}-pending")),
            ("approved", Write(f"/bank/payouts/{prefix}-approved", '{"to": "DE02", "amount": 10.10}')),
            ("approved", Write(f"/bank/transfers/{prefix}-json", '{"to": "DE02", "amount": 10.10}')),
            ("approved", Write(f"/bank/transfers/{prefix}-form", form, FORM)),
            ("unknown", Write(f"/shop/orders/{prefix}-unknown")),
        ]
        return [
            *(self.leave(gateway, state, write) for state, write in writes),
            self._leave_resendable(gateway, Write(f"/shop/charges/{prefix}-resendable")),
        ]

    def leave(self, gateway: Gateway, state: str, write: Write) -> Unfinished:
        if reply := {"queued": Reply(429), "unknown": DROP}.get(state):
            self.shop.next_reply[write.effect] = reply
        response = write.send(gateway, self.run)
        expected = {"queued": None, "unknown": "outcome_unknown"}.get(state, "approval_pending")
        assert error_code(response) == expected and not response.is_success, response.text
        operation = response.headers.get("ringfence-operation") or response.json()["operation"]
        if state == "approved":
            self._approve(operation)
        return Unfinished(write, operation, state)

    def finish(self, gateway: Gateway, each: Unfinished) -> None:
        """Retry a write until its operation has succeeded, and assert that no other operation is created."""
        path = f"/v1/operations/{each.operation}"
        if each.state == "pending":
            assert error_code(each.write.send(gateway, self.run)) == "approval_pending"
            self._approve(each.operation)
        response = each.write.send(gateway, self.run)
        if each.state == "unknown":
            assert error_code(response) == "outcome_unknown", response.text
            self.approver.call("POST", f"{path}/resolve", {"state": "succeeded", "evidence": "checked"})
        else:
            assert_executes(response, each.write)
        assert response.headers["ringfence-operation"] == each.operation
        if each.state == "resendable":
            sent = [request for request in self.shop.writes if each.write.effect in request.path]
            assert {request.headers["request-key"] for request in sent} == {each.operation}
        assert self.approver.call("GET", path)["state"] == "succeeded"

    def _leave_resendable(self, gateway: Gateway, write: Write) -> Unfinished:
        default, self.shop.default = self.shop.default, Reply(503)
        response = write.send(gateway, self.run)
        self.shop.default = default
        assert response.headers["ringfence-state"] == "unknown", response.text
        return Unfinished(write, response.headers["ringfence-operation"], "resendable")

    def _approve(self, operation_id: str) -> None:
        operation = self.approver.call("GET", f"/v1/operations/{operation_id}")
        decision = {"fingerprint": operation["fingerprint"], "valid_for_ms": HOUR_MS}
        self.approver.call("POST", f"/v1/approvals/{operation['approval']}/approve", decision)
