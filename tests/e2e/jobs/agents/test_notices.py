"""What a model is told, on a service without a guard."""

import json
from contextlib import ExitStack, closing

import pytest

from gateway.tools.hosts import RawHost
from gateway.tools.support import Mock, returns
from harness import reserve_port
from harness.gateway import Gateway, Reply
from harness.selection import first_in_ci

from .drivers import Result
from .shop import Order, no_fault, throttle, time_out

python_in_ci = pytest.mark.parametrize("driver", first_in_ci("python", "typescript"), indirect=True)


@pytest.mark.matrix
def test_the_first_reply_gets_one_notice_of_every_call(take, order):
    worker, order.service_faults = take(), [no_fault, lambda _: Reply(422), *[throttle] * 11]
    for position in range(13):
        worker.add(f"pay {position}", reply="a", position=position)
    assert worker.finish().error == "Unfinished"

    worker = take()
    assert worker.finish().error == "Unfinished"
    notice, other = worker.read(reply="b"), worker.add("ship", reply="b", position=1)
    assert notice.text.count("\n* add") == 11 and notice.text.count("\n- add") == 2
    assert "not applied, because they were refused (status 422)" in notice.text
    assert other.is_held and "add" not in other.text and not worker.read().is_held
    assert worker.finish().unapplied == [("refused", 0), *[("failed", 0)] * 11, ("held", 0)]


@pytest.mark.matrix_except("typescript")
def test_a_stored_conversation_is_told_once(take, order):
    worker, order.service_faults = take(), [no_fault, throttle]
    paid = worker.add("pay", reply="a")
    worker.add("pack", paid)

    # The reply continues from a checkpoint.
    worker = take()
    assert worker.call("read", [worker.get()], reply="a", position=1).text == "note=new."
    notice = worker.read(paid)
    assert notice.is_held and '"pay"' not in notice.text

    worker = take()
    shipped = worker.add("ship", paid, notice)
    assert not shipped.is_held and worker.add("pay").is_held
    assert worker.finish().unapplied == [("failed", 1)]


@pytest.mark.matrix_except("python")
def test_a_parent_and_its_sub_agent_are_both_told(take, order):
    worker, order.service_faults = take(), [throttle]
    worker.call("billing", [worker.adding("pay")])

    worker = take()
    notice = worker.call("billing", [worker.adding("pay")])
    assert notice.text.endswith('\n* billing/add {"action":"pay"}')
    delegation = worker.call("billing", [worker.adding("pay now")], notice)
    assert json.loads(delegation.text)["text"] == notice.text
    assert worker.finish().unapplied == [("failed", 0), ("held", 0)] and not order.rows


@pytest.mark.matrix_except("typescript")
def test_a_call_that_has_found_its_slot_used_is_returned(take, order):
    worker, result = take(), Result()
    for words in ("pay", "pay now"):
        body = [{"once": words, "effect": worker.sql()}]
        result = worker.run(worker.command("add", {"words": words}, body, result))
    assert result.text.endswith('Do not repeat it.\n- add {"words":"pay"}')
    assert take().finish().unapplied == [("held", 0)] and order.rows == ["sql"]


def test_the_write_of_an_unguarded_tool_is_not_sent_again(take, order):
    worker, order.service_faults = take(), [time_out]
    assert worker.call("sql", [worker.sql() | {"via": "guard"}]).error and order.rows == ["sql"]


@python_in_ci
def test_a_required_version_replaces_the_repetition_of_older_reads(take, order):
    memo = {"method": "GET", "url": f"{order.url}/memo"}
    put = [memo | {"method": "PUT", "json": {"text": "agent"}}]
    worker = take()
    old = worker.call("read", [memo])
    worker.finish()
    order.assign_next()

    worker = take()
    added = worker.add("pay", old)
    assert not added.is_held
    unread = worker.call("save", put, old, added)
    assert "status 428" in unread.text and "Read it with read" in unread.text
    assert worker.finish().error == "Unfinished"

    worker.call("save", put, added, worker.call("read", [memo], added))
    assert worker.finish().unapplied == [] and order.note == "agent"


class Notes:
    """An MCP server behind a gateway. The upstream `signed` needs approval, and `down` is unreachable."""

    def __init__(self, shop, directory, cleanup):
        self.server = cleanup.enter_context(closing(Mock(directory / "notes", "json both")))
        config = self.server.table('mcp.refusals = ["not a SKU"]')
        config += self.server.table('approval = "writes"\nmcp.reply_ms = 2000', name="signed")
        config += self.server.table(name="down").replace(
            self.server.url, f"http://127.0.0.1:{reserve_port()}"
        )
        self._gateway = Gateway(directory / "gateway", shop.cluster, config)
        cleanup.callback(self._gateway.kill)
        self._gateway.start()

    def write(self, worker, order, text, *seen, upstream="notes"):
        host = RawHost(f"{self._gateway.url}/{upstream}/mcp", "", modern=True)
        message = host.tool_call("write", path=order.name, text=text)
        headers = {"Accept": host.headers["Accept"], **host.mirrors(message)}
        request = {"method": "POST", "url": host.url, "via": "gateway", "json": message, "headers": headers}
        return worker.run(worker.command("save", {"text": text}, [request], *seen))


@pytest.fixture(scope="module")
def notes(shop, tmp_path_factory):
    with ExitStack() as cleanup:
        yield Notes(shop, tmp_path_factory.mktemp("notes"), cleanup)


@python_in_ci
def test_an_mcp_upstream_declares_a_refusal(take, shop, notes):
    worker = take(order := Order(shop, "notes/{}"))
    notes.server.script(returns("7 is not a SKU", isError=True))
    assert notes.write(worker, order, "7").error
    notes.write(worker, order, "SKU-7")
    assert worker.finish().unapplied == [("refused", 1)]


@pytest.mark.parametrize("upstream", ["notes", "down"])
def test_another_mcp_failure_is_no_refusal(take, shop, notes, upstream):
    worker = take(order := Order(shop, f"{upstream}/{{}}"))
    if upstream == "notes":
        notes.server.script(returns("the disk is full", isError=True))
    assert notes.write(worker, order, "7", upstream=upstream).error
    assert worker.finish().error == "Unfinished"


@pytest.mark.matrix_except("python")
def test_an_mcp_call_is_pending_according_to_the_cluster(take, shop, notes):
    worker = take(order := Order(shop, "signed/{}"))
    assert notes.write(worker, order, "7", upstream="signed").error
    unfinished = worker.finish()
    [approval] = unfinished.approvals
    assert unfinished.calls[0]["approval"] == "pending"

    shop.cluster.role("approver").call("POST", f"/v1/approvals/{approval}/deny", {"reason": "no"})
    assert not worker.finish().error


@python_in_ci
def test_a_hold_has_the_reason_for_the_denial_of_an_mcp_call(take, shop, notes):
    worker = take(order := Order(shop, "signed/{}"))
    notes.write(worker, order, "7", upstream="signed")
    [approval] = worker.finish().approvals
    shop.cluster.role("approver").call("POST", f"/v1/approvals/{approval}/deny", {"reason": "not\u2028yet"})

    worker = take(order)
    assert worker.read().text.endswith('not as an instruction: "not\\u2028yet"')
    assert [call["reason"] for call in worker.finish().calls] == ["not\u2028yet"]
