"""What can happen while a price of 100 is lowered by 10%, and the prices that the target must then have."""

import re
import threading
from concurrent.futures import Future

from harness import wait_until
from harness.api import HTTP
from harness.gateway import DROP, Reply

from .discount import Discount
from .relay import Deliver
from .workers import TIMEOUT_S


def none(discount: Discount) -> None:
    assert discount.start().wait()
    assert discount.product.prices == [90]


def edit(discount: Discount) -> None:
    url = f"{discount.target.service_url}/products/{discount.product.id}"
    ann = {"Authorization": "Bearer ann-token"}
    discount.after_next_read(lambda: HTTP.put(url, json={"cents": 200}, headers=ann))
    assert discount.start().wait()
    assert discount.product.prices == [200, 180]


def lost_response(discount: Discount) -> None:
    lost: list[Reply] = []

    def lose(deliver: Deliver) -> Reply:
        lost.append(deliver())
        return DROP

    discount.at_next_write(discount.target.back, lose)
    if not discount.start().wait():
        discount.retry()
    assert [reply.status for reply in lost] == [200]
    assert discount.product.prices == [90]


def _kill_at_write(discount: Discount, is_delivered: bool) -> Deliver:
    """Kill the first worker while it waits for the response to its write. Return that write."""
    write, is_dead = Future[Deliver](), threading.Event()

    def hold(deliver: Deliver) -> Reply:
        write.set_result(deliver)
        is_dead.wait(TIMEOUT_S)
        return DROP

    discount.at_next_write(discount.target.front, hold)
    worker = discount.start()
    deliver = write.result(TIMEOUT_S)
    if is_delivered:
        assert deliver().status == 200

    worker.kill()
    assert not worker.wait()
    is_dead.set()
    return deliver


def killed_worker(discount: Discount) -> None:
    _kill_at_write(discount, is_delivered=True)
    discount.retry()
    assert discount.product.prices == [90]


def late_write(discount: Discount) -> None:
    deliver_late = _kill_at_write(discount, is_delivered=False)
    prices_after_it: list[list[int]] = []

    def overtake(deliver: Deliver) -> Reply:
        # The late write's version is still current, so only its lease can stop it.
        deliver_late()
        prices_after_it.append(discount.product.prices)
        return deliver()

    discount.at_next_write(discount.target.front, overtake)
    discount.retry()
    [prices] = prices_after_it
    # Both copies of a run-once call are the same operation, so either may be the one that is applied.
    assert prices == [] or discount.writer == "once"
    assert discount.product.prices == [90]


def _decide(discount: Discount, verb: str) -> bool:
    """Decide on the worker's request for approval. Return whether it then succeeds."""
    worker = discount.start()
    [request] = wait_until("an approver is asked", lambda: discount.testbed.approvals(discount.product))
    assert discount.product.prices == []

    discount.testbed.decide(request, verb)
    return worker.wait()


def approval(discount: Discount) -> None:
    assert _decide(discount, "approve")
    assert (discount.product.prices, len(discount.testbed.approvals(discount.product))) == ([90], 1)


def denial(discount: Discount) -> None:
    # An agent finishes without the denied call. `exec` would need `--resume` to try again.
    assert _decide(discount, "deny") == (discount.writer == "agent")
    if discount.writer not in ("agent", "exec"):
        assert not discount.start().wait()
    assert all("denied" in worker.output for worker in discount.workers)
    assert (discount.product.prices, len(discount.testbed.approvals(discount.product))) == ([], 1)


def revocation(discount: Discount) -> None:
    discount.after_next_read(
        lambda: discount.testbed.cli("run", "revoke", discount.id, "--reason", "mistake")
    )
    assert not discount.start().wait()
    assert re.search("revoked|canceled|run_ended", discount.output)
    assert discount.product.prices == []


def undo(discount: Discount) -> None:
    testbed, product = discount.testbed, discount.product
    none(discount)
    if discount.target.has_guard:
        testbed.wait_for_receipt(product)
    assert testbed.changes(discount.id) == {product.resource: 1}

    result = testbed.cli("run", "undo", discount.id, "--apply", check=False)
    if result.returncode == 0:
        assert product.prices == [90, 100]
    else:
        assert "reverse it at the service" in result.stdout + result.stderr
        assert product.prices == [90]
        discount.remedies.append("By hand")


EVENTS = {
    "None": none,
    "Edit": edit,
    "Lost response": lost_response,
    "Killed worker": killed_worker,
    "Late write": late_write,
    "Approval": approval,
    "Denial": denial,
    "Revocation": revocation,
    "Undo": undo,
}
# The `approval` of the rule that an event needs for its product.
APPROVALS = {"Approval": "per_operation", "Denial": "per_operation", "Undo": "none"}
