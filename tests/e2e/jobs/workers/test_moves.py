"""A job continues at the new address of a service, if that has the same database."""

import re
import subprocess
import sys
from contextlib import closing, suppress
from dataclasses import replace

import pytest
from celery import Celery
from ringfence import ApprovalPending, InvalidRequest, OutcomeUnknown, StepError, Unavailable
from ringfence.celery import assigned_task
from ringfence.temporal import assigned
from temporalio.testing import ActivityEnvironment

from harness import REPOSITORY
from harness.gateway import DROP, Reply

from .driver import Crash, Driver
from .marks import guard_only, with_reads
from .order import PythonOrder
from .test_approvals import inbox, ship  # noqa: F401

pytestmark = guard_only
GUARD, POSITION = "ringfence-guard", "Ringfence-Read-Position"


class Service:
    """The order's service, which is at the address of `old` until it moves to the shop's own."""

    def __init__(self, order, old):
        self.order, self.old, self.new = order, old, order.shop.front
        self.moved = {old.url: self.new.url}
        old.default, order.url = order.shop.forward, f"{old.url}/orders/{order.name}"

    def move(self):
        self.old.reset()
        self.old.default, self.order.url = Reply(503), f"{self.new.url}/orders/{self.order.name}"

    def lose(self, what):
        """Lose the request or the response of each write at the old address."""
        shop = self.order.shop

        def respond(request):
            if request.method == "GET":
                return shop.forward(request)
            return DROP if what == "request" else shop.lose_response(request)

        self.old.default = respond

    def crash_after(self, *steps, lost=None, driver=None):
        """Make an attempt at the old address. `lost` is what its last step loses."""
        with suppress(Crash, OutcomeUnknown), self.order.take(driver) as lease:
            for step in steps:
                if lost and step == steps[-1]:
                    self.lose(lost)
                self.order.step(lease, step)
            raise Crash
        self.move()

    def take(self):
        return self.order.take(moved=self.moved)


@pytest.fixture
def service(order, upstream):
    return Service(order, upstream)


@pytest.mark.matrix_except("typescript-response-guard")
@pytest.mark.parametrize("lost", ["request", "response"])
def test_job_continues_without_repeating_a_write(service, order, lost):
    service.crash_after("reserve", "pay", lost=lost)
    keys = [entry["key"] for entry in order.job["history"]]

    with service.take() as lease:
        results = [order.step(lease, step) for step in ("reserve", "pay", "ship")]
    assert order.rows == dict(zip(results, ["reserve", "pay", "ship"], strict=True))
    assert [entry["key"] for entry in order.job["history"][:2]] == keys
    assert [each.path.rpartition("/")[2] for each in service.new.writes] == ["pay", "ship"]
    assert not service.old.requests


@pytest.mark.matrix
def test_step_with_the_url_in_its_arguments_is_replayed(service, order):
    def pay(lease, *extra):
        return lease.step("pay", lambda *_: order.write(lease, "pay"), order.url, *extra)

    with suppress(Crash), order.take() as lease:
        first = pay(lease)
        raise Crash
    service.move()

    with service.take() as lease:
        with pytest.raises(StepError, match="arguments"):
            pay(lease, "more")
        assert pay(lease) == first and not order.job.get("attention")
    assert order.effects == ["pay"]


@pytest.mark.matrix
def test_approval_carries_over(service, order, inbox):  # noqa: F811
    with pytest.raises(ApprovalPending), order.take() as lease:
        ship(order, lease)
    service.move()
    inbox.approve()

    with service.take() as lease:
        ship(order, lease)
    assert order.effects == ["ship"] and len(inbox.requests()) == 1 and not service.old.requests


@with_reads
@pytest.mark.matrix
def test_read_positions_carry_over(service, order):
    position = f"{'a' * 20}.{'0' * 12}1"

    def draft(lease):
        return lease.step("draft", lambda: lease.send("guard", "GET", order.url).status_code)

    service.old.default = Reply(200, headers={POSITION: position})
    with suppress(Crash), order.take() as lease:
        draft(lease)
        raise Crash
    service.move()

    with service.take() as lease:
        draft(lease)
        order.step(lease, "pay")
    assert service.new.writes[0].headers[POSITION].startswith(position)


@pytest.mark.matrix
def test_resumed_attempt_finds_the_writes_at_the_new_address(service, order):
    with suppress(OutcomeUnknown), order.take() as lease:
        lease.resume()
        service.lose("response")
        order.send(lease, "pay", name="pay")
    service.move()

    with service.take() as lease:
        assert [write.outcome for write in lease.resume().writes] == ["done"]
    assert order.effects == ["pay"] and not service.old.requests


def with_guard(shop, guard):
    """Return a service that has the shop's records under another ID."""

    def respond(request):
        reply = shop.forward(request)
        return replace(reply, headers={**reply.headers, GUARD: guard(reply.headers[GUARD])})

    return respond


@pytest.mark.matrix
def test_restart_of_the_database_does_not_make_it_another(service, order, shop):
    service.crash_after("pay", "ship", lost="request")
    service.new.default = with_guard(shop, lambda guard: guard.rpartition(".")[0] + ".restarted")
    with service.take() as lease:
        order.step(lease, "pay")
        order.step(lease, "ship")
    assert order.effects == ["pay", "ship"]


@pytest.mark.matrix_except("rust-*")
def test_job_writes_nothing_unless_the_database_is_the_same(service, order, shop, eu):
    service.crash_after("reserve", "pay", lost="request")
    for responder, problem in [
        (eu.forward, "has another database"),
        (with_guard(shop, lambda _: "db.copy.1"), "has another database"),
        (Reply(401), "does not answer lookups"),
    ]:
        service.new.default = responder
        with pytest.raises(
            Unavailable, match=f"{problem}.*correct `moved`.*job resolve {order.name} reserve"
        ):
            service.take()
    assert order.outcomes == ["done", "unknown"] and not service.new.writes

    shop.reset()
    with service.take() as lease:
        order.step(lease, "reserve")
        order.step(lease, "pay")
    assert order.effects == ["reserve", "pay"] and not eu.rows(order.name)


@pytest.mark.matrix
def test_first_write_without_a_response_or_a_record_needs_a_person(service, order):
    service.crash_after("pay", lost="request")
    with pytest.raises(Unavailable, match=f"cannot be shown.*job resolve {order.name} pay"):
        service.take()
    assert order.outcomes == ["unknown"] and not service.new.writes

    order.resolve("pay", "--done")
    with service.take() as lease:
        order.step(lease, "ship")
    assert order.effects == ["ship"]


@pytest.mark.matrix
@with_reads
def test_old_address_gets_no_request(service, order):
    old_url = f"{order.url}/ship"
    service.crash_after("pay")
    lease = service.take()
    for method in ("POST", "GET"):
        with pytest.raises(StepError, match=f"send it to {service.new.url}"):
            lease.step("ship", lambda method=method: lease.send("guard", method, old_url))
    assert not service.old.requests


@pytest.mark.parametrize("lost", [None, "response"])
@pytest.mark.matrix
def test_unreachable_address_names_the_declaration(service, order, lost):
    service.crash_after("pay", lost=lost)
    remedy = f'moved.{{1,4}}"{re.escape(service.old.url)}"'
    with pytest.raises(OutcomeUnknown if lost else Unavailable, match=remedy), order.take() as lease:
        order.step(lease, "pay")
    assert order.effects == ["pay"] and not service.new.writes


@pytest.mark.matrix
def test_wrong_declaration_takes_no_job(order):
    for moved, problem in [
        ({"http://a.test/v1": "http://b.test"}, "without a path"),
        ({"a.test": "http://b.test"}, "without a path"),
        ({"http://a.test": "http://b.test:port"}, "without a path"),
        ({"http://a.test": "http://ann:secret@b.test"}, "or a user"),
        ({"http://a.test": "http://b.test", "http://b.test": "http://A.test:80/"}, "cycle"),
        ({"http://a.test": "http://b.test", "http://a.test:80": "http://c.test"}, "two new addresses"),
    ]:
        with pytest.raises((InvalidRequest, StepError), match=problem) as caught:
            order.take(moved=moved)
        assert "secret" not in str(caught.value)
    assert not order.job["attempts"]


@pytest.mark.matrix
@pytest.mark.parametrize("queue", ["celery", "temporal"])
def test_worker_of_a_queue_declares_the_move(shop, client, upstream, queue):
    order = PythonOrder(shop, client)
    service = Service(order, upstream)
    with suppress(Crash), order.take() as lease:
        order.step(lease, "pay")
        raise Crash
    service.move()

    def work(lease):
        order.step(lease, "pay")
        order.step(lease, "ship")

    options = {"ttl": 60, "moved": service.moved}
    if queue == "celery":
        app = Celery(broker="memory://", set_as_current=False)
        assigned_task(app, client, **options)(work)(order.assignment)
    else:
        ActivityEnvironment().run(assigned(client, **options)(work), order.assignment)
    assert order.effects == ["pay", "ship"] and not service.old.requests


@pytest.mark.long
@pytest.mark.parametrize("sdk", ["python"])
def test_job_of_a_worker_of_0_1_9_continues(service, order, tmp_path):
    paths = ["sdk/python/src", "tests/e2e/jobs/workers/drivers/python.py"]
    archive = subprocess.check_output(["git", "archive", "04047180", *paths], cwd=REPOSITORY)
    subprocess.run(["tar", "x"], input=archive, cwd=tmp_path, check=True)
    command = ["env", f"PYTHONPATH={tmp_path / paths[0]}", sys.executable, tmp_path / paths[1]]
    with closing(Driver(command, tmp_path / "driver.log")) as released:
        service.crash_after("reserve", "pay", lost="response", driver=released)

    with service.take() as lease:
        order.step(lease, "reserve")
        order.step(lease, "pay")
    assert order.effects == ["reserve", "pay"] and not service.old.requests
