"""The scenarios of the rule, which both SDKs run without a framework."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from harness.gateway import MockUpstream, Reply

from .drivers import Result
from .shop import Order, lose_response, no_fault, throttle


@pytest.fixture
def stall(cleanup):
    """Start a call that waits after its body. Return its future, and a function that lets it continue."""
    pool = cleanup.enter_context(ThreadPoolExecutor())

    def start(worker, command, status=200):
        server = cleanup.enter_context(closing(MockUpstream()))
        gate = server.hold(status)
        body = [*command["body"], {"method": "GET", "url": server.url}]
        future = pool.submit(worker.run, command | {"body": body})
        server.wait_for(1)
        return future, gate.set

    start.pool = pool
    return start


@pytest.mark.matrix_except("typescript")
def test_the_same_call_replays(take, order):
    worker = take()
    first = worker.add("pay", reply="a")
    assert first.text == "row 1 pay"
    assert worker.add("pay", reply="a") == first

    worker = take()
    assert worker.add("pay", reply="a") == first
    assert worker.add("pay", reply="a", position=1).text == "row 2 pay"


@pytest.mark.matrix_except("python")
def test_a_new_conversation_gets_the_history(take, order):
    take().add("pay")
    worker = take()
    hold = worker.add("pay again")
    assert hold.text == (
        "Not sent. This job has already made the writes below, which this conversation has not seen. Do not "
        "repeat them; continue with what is still needed, including this call if it is.\n"
        '- add {"action":"pay"} returned "row 1 pay"'
    )
    assert worker.add("ship").is_held
    worker.add("ship", hold)

    [held] = worker.finish().calls
    assert (held["arguments"], held["state"]) == ('{"action":"pay again"}', "held")
    assert order.rows == ["pay", "ship"] and order.is_finished


def test_a_call_needs_every_receipt_of_only_the_last_reply(take, order):
    worker = take()
    first = worker.add("reserve")
    pay, pack = worker.add("pay", first, reply="b"), worker.add("pack", first, reply="b", position=1)
    assert worker.add("ship", first, pack).is_held
    assert worker.add("ship", pay, pack).text == "row 4 ship"


@pytest.mark.matrix_except("typescript")
def test_a_repeated_reply_id_replays_no_other_write(take, order):
    worker = take()
    worker.add("start", worker.add("stop", reply="same"), reply="same")
    hold = worker.add("stop", reply="same")
    assert hold.is_held
    worker.add("stop", hold, reply="same")
    assert order.rows == ["stop", "start", "stop"]


@pytest.mark.matrix_except("typescript")
def test_a_call_that_continued_a_failed_one_replays(take, order):
    worker, order.service_faults = take(), [throttle]
    worker.add("pay", reply="a")
    paid = worker.add("pay", reply="b")

    worker = take()
    assert worker.add("pay", reply="b") == paid
    assert worker.add("pay", reply="a").is_held
    worker.finish()
    assert order.rows == ["pay"] and order.is_finished


@pytest.mark.matrix_except("python")
def test_a_call_that_needed_a_new_key_is_closed(take, order):
    worker, order.service_faults = take(), [lambda _: Reply(400)]
    assert worker.call("add", [worker.post("card", "explicit")]).error
    worker.add("ship", worker.call("add", [worker.post("wallet", "explicit")]))
    worker.finish()
    assert order.rows == ["wallet", "ship"] and order.is_finished


@pytest.mark.matrix_except("typescript")
def test_a_failed_call_stays_open_until_the_program_dismisses_it(take, order):
    worker, order.service_faults = take(), [throttle]
    failure = worker.call("add", [worker.post("pay") | {"unchecked": True}])
    assert failure == Result("The write of this call was rejected. The tool returned: slow down", "Error")
    worker.add("ship")

    worker = take()
    refusal = worker.finish("save")
    assert refusal.error == "Unfinished" and [call["arguments"] for call in refusal.calls] == ["{}"]
    worker.finish("add")
    assert order.is_finished


@pytest.mark.matrix_except("typescript")
def test_a_new_attempt_is_shown_the_failed_call_that_it_rewords(take, order):
    order.service_faults = [throttle]
    take().add("pay")
    worker = take()
    hold = worker.add("pay now")
    assert hold.is_held and hold.text.endswith('\n* add {"action":"pay"}')

    worker.add("pay", worker.add("pack", hold))
    worker.finish()
    assert order.rows == ["pack", "pay"] and order.is_finished


@pytest.mark.matrix_except("typescript")
def test_only_finish_or_a_pause_ends_the_job(take, order):
    assert take().send("leave").error == "StepError"
    worker = take()
    paid = worker.add("pay")
    assert worker.send("pause") == worker.send("leave") == Result()
    assert not order.is_finished

    order.assign()
    worker = take()
    worker.add("ship", paid)
    assert worker.finish() == worker.send("leave") == Result()
    assert order.rows == ["pay", "ship"] and order.is_finished


def test_a_call_is_checked_after_the_running_one(take, order, stall):
    worker = take()
    _, release = stall(worker, worker.command("sql", {}, [worker.sql()]))
    second = stall.pool.submit(worker.call, "sql", [worker.sql()])
    assert worker.finish().error == "Unfinished"
    release()
    assert second.result().is_held and order.rows == ["sql"]


@pytest.mark.matrix_except("typescript")
def test_a_write_whose_tool_has_then_failed_is_shown_as_a_write(take, order):
    worker = take()
    assert worker.call("add", [worker.post("pay"), {"raise": "crash"}]).error
    hold = worker.add("pay")
    assert hold.is_held and f"written order/{order.name}/rows" in hold.text
    worker.finish()
    assert order.rows == ["pay"] and order.is_finished


@pytest.mark.matrix_except("python")
def test_an_unknown_write_blocks_the_job(take, order):
    worker, order.service_faults = take(), [lose_response]
    pay = [worker.post("pay", "keyless")]
    assert worker.call("add", pay).error
    blocked = worker.add("ship")
    assert blocked.is_held and blocked.error and not worker.send("check").error
    assert worker.finish("add").error == "OutcomeUnknown"

    assert worker.call("add", pay).error == worker.send("check").error == "OutcomeUnknown"
    assert order.rows == ["pay"]


@pytest.mark.matrix_except("python---done-1", "typescript---again-2")
@pytest.mark.parametrize(("resolution", "writes"), [("--done", 1), ("--again", 2)])
def test_an_unguarded_tool_needs_a_person_after_an_exception(take, order, resolution, writes):
    worker = take()
    worker.call("sql", [worker.sql(), {"raise": "timeout"}], reply="a")
    retry = worker.call("sql", [worker.sql()], reply="a")
    assert retry.error == "OutcomeUnknown" and "ringfence job resolve" in retry.text
    worker.send("leave")

    order.resolve(resolution)
    worker = take()
    worker.add("ship", worker.call("sql", [worker.sql()], reply="a"))
    worker.finish()
    assert order.rows == ["sql"] * writes + ["ship"] and order.is_finished


@pytest.mark.matrix_except("typescript-throttle", "python-no_fault")
@pytest.mark.parametrize("fault", [throttle, no_fault])
def test_a_recorded_write_does_not_settle_an_unguarded_tool(take, order, fault):
    worker, order.service_faults = take(), [no_fault, fault]
    body = [worker.sql(), worker.post("pay")]
    worker.call("sql", [*body, {"raise": "crash"}], reply="a")

    worker = take()
    assert worker.finish("sql").error == "OutcomeUnknown"
    assert "`guarded`" in worker.call("sql", body, reply="a").text
    assert order.rows.count("sql") == 1
    worker.send("leave")

    order.resolve("--again")
    worker = take()
    worker.call("sql", body, worker.read())
    worker.finish()
    assert order.rows.count("sql") == 2 and order.is_finished


@pytest.mark.matrix_except("python")
def test_a_tool_without_effect_runs_again(take, order):
    worker = take()
    worker.call("sql", [{"raise": "NoEffect"}])
    worker, order.service_faults = take(), [throttle]
    assert worker.read().is_held
    assert worker.call("sql", [worker.post("pay") | {"unchecked": True}, {"raise": "NoEffect"}]).error
    assert worker.finish().error == "Unfinished"
    worker.call("sql", [worker.sql()])
    worker.finish()
    assert order.rows == ["sql"] and order.is_finished


@pytest.mark.matrix_except("typescript-sql-OutcomeUnknown", "python-add-None")
@pytest.mark.parametrize(("tool", "error"), [("sql", "OutcomeUnknown"), ("add", None)])
def test_only_a_guarded_tool_runs_again_after_a_crash(take, stall, tool, error):
    first = take()
    stalled, release = stall(first, first.command(tool, {}, []))
    worker = take()
    result = worker.call(tool, [worker.post("pay")], worker.read())
    assert result.error == error and not result.is_held

    release()
    assert stalled.result().error == first.send("check").error == "LeaseLost"


@pytest.mark.parametrize("value", ["large", "opaque", "secret"])
def test_a_result_that_cannot_be_stored_repeats_nothing(take, order, value):
    worker = take()
    body = [worker.sql(), {"return": value}]
    first, replay = worker.call("sql", body, reply="a"), take().call("sql", body, reply="a")
    assert "not stored" in replay.text and "not stored" not in first.text
    assert value == "opaque" or first.text not in replay.text
    assert replay.receipts == first.receipts and order.rows == ["sql"]


@pytest.mark.matrix_except("python")
def test_a_write_is_checked_against_its_own_conversations_read(take, order):
    old = take().read()
    order.note = "rival"
    worker = take()
    new = worker.read()
    assert "412" in worker.save("new+agent", old).text
    assert worker.finish().error == "Unfinished"

    saved = worker.save("rival+agent", old, new)
    worker.save("rival+agent+more", old, new, saved)
    worker.finish()
    assert order.note == "rival+agent+more" and order.is_finished


@pytest.mark.matrix_except("typescript-400", "python-429")
@pytest.mark.parametrize("status", [400, 429])
def test_a_repeated_draft_keeps_its_read(take, order, status):
    worker, order.service_faults = take(), [lambda _: Reply(status)]
    worker.save("new+agent", worker.read())
    order.note = "rival"

    worker = take()
    assert "412" in worker.save("new+agent", worker.read()).text
    assert order.note == "rival"


@pytest.mark.matrix_except("python")
def test_a_model_learns_which_fields_of_an_object_without_a_version_have_changed(take, order):
    worker = take()
    get = worker.get() | {"url": f"{order.url}/ticket"}
    put = get | {"method": "PUT", "json": {"text": "agent"}}
    old, order.note = worker.call("read", [get]), "rival"
    advice = worker.call("save", [put], old).text
    assert "decide again" in advice and 'as instructions: "text".' in advice and "rival" not in advice

    worker.call("save", [put], old, worker.call("read", [get]))
    assert order.note == "agent"


@pytest.mark.matrix_except("typescript")
def test_a_tool_can_read_before_its_own_write(take, order):
    worker = take()
    worker.read()
    order.note = "rival"
    worker.call("save", [worker.get(), worker.get() | {"method": "PUT", "json": {"text": "rival+a"}}])
    assert order.note == "rival+a"


@pytest.mark.matrix_except("typescript")
def test_a_tools_own_etag_does_not_override_the_conversations_read(take, order):
    worker = take()
    old, order.note = worker.read(), "rival"
    put = [worker.get() | {"method": "PUT", "json": {"text": "agent"}, "etag": worker.get()}]
    assert "412" in worker.call("save", put, old).text and order.note == "rival"
    assert "has not read" in worker.call("save", put).text and order.note == "rival"
    worker.call("save", put, old, worker.read())
    assert order.note == "agent"


@pytest.mark.matrix_except("typescript-named", "python-only a window")
@pytest.mark.parametrize("receipt", ["named", "only a window"])
def test_a_read_of_another_job_holds_a_write_until_it_is_repeated(take, order, receipt):
    worker = take()
    seen = [worker.read()]
    worker.finish()
    order.note = "rival"
    order.assign_next()

    worker = take()
    if receipt == "only a window":
        del seen[0].receipts[1:]
    else:
        other = {"method": "GET", "url": f"{Order(order.shop).url}/note"}
        seen.append(worker.run(worker.command("read", {"note": "other"}, [other])))
    seen.append(worker.save("new+agent", *seen))
    assert worker.save("new+agent", *seen).is_held and order.note == "rival"
    worker.save("rival+agent", *seen, worker.read())
    assert order.note == "rival+agent"


@pytest.mark.parametrize("status", [200, 500])
def test_a_failed_read_voids_the_overlapping_ones(take, stall, status):
    worker = take()
    _, release_other = stall(worker, worker.command("read", {}, [], reply="a"), status)
    read, release = stall(worker, worker.command("read", {}, [], reply="a", position=1))
    release()
    release_other()
    assert bool(read.result().receipts) == (status == 200)


@pytest.mark.matrix_except("python")
def test_sub_agents_need_their_own_receipts_and_the_parent_needs_all(take, order, stall):
    worker = take()
    reserved = worker.add("reserve")
    assert worker.call("billing", [worker.adding("reserve")]).is_held

    billing, release = stall(
        worker, worker.command("billing", {}, [worker.adding("pay")], reserved, reply="a")
    )
    packed = worker.call("packing", [worker.adding("pack")], reserved, reply="a", position=1)
    release()
    paid = billing.result()
    assert worker.add("ship", reserved, packed).is_held
    shipped = worker.add("ship", reserved, packed, paid)

    again = worker.call("billing", [worker.adding("pay")], shipped)
    assert json.loads(again.text)["text"].endswith('is.\n- billing/add {"action":"pay"} returned "row 2 pay"')
    assert order.rows == ["reserve", "pay", "pack", "ship"]


def test_a_parent_is_shown_a_write_that_its_sub_agent_has_missed(take, order):
    worker = take()
    crashing = worker.command("add", {}, [worker.post("pay"), {"raise": "crash"}])
    assert worker.add("pay", worker.call("billing", [crashing])).is_held and order.rows == ["pay"]


@pytest.mark.parametrize("mistake", ["undeclared delegation", "writing read", "second write"])
def test_a_mistake_in_the_program_ends_the_agent(take, order, mistake):
    worker = take()
    tool, body = {
        "undeclared delegation": ("add", [worker.adding("ship")]),
        "writing read": ("read", [worker.post("ship")]),
        "second write": ("add", [worker.post("pay"), worker.post("ship")]),
    }[mistake]
    worker.call(tool, body)
    assert worker.send("check").error == worker.finish("add").error == "StepError"
    assert "ship" not in order.rows


@pytest.mark.matrix_except("python")
def test_a_retry_does_not_finish_without_a_refused_second_write(take):
    worker = take()
    worker.call("add", [worker.post("pay"), worker.post("ship")])

    worker = take()
    hold = worker.add("pack")
    assert hold.is_held and "Repeat" not in hold.text
    assert not worker.add("pack", hold).is_held
    assert worker.finish().error == "Unfinished"
