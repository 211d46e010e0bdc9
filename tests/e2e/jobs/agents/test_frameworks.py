"""The adapters on the real frameworks. The seeded runs are judged only by the shop's data."""

import os
from random import Random

import pytest
from ringfence._job.records import JobRecord
from ringfence.agents._history.ledger import Ledger

from . import day, model
from .runs import Workers
from .shop import Order, lose_response, no_fault, throttle, time_out

FRAMEWORKS = ["langgraph", "langchain", "pydantic", "openai", "ai"]
VARIANTS = ["langgraph-async", "langchain-async", "openai-stream", "ai-stream", "ai6"]
SEEDS = range(*map(int, os.environ.get("RINGFENCE_SEEDS", "0..1").split("..")))
PAY = {"name": "add", "args": {"action": "pay", "words": ""}}
PACK = {"name": "add", "args": {"action": "pack", "words": ""}}
SHIP = {"name": "ship", "args": {}, "id": "ship"}


@pytest.fixture(
    scope="module", params=[*FRAMEWORKS, *(pytest.param(each, marks=pytest.mark.long) for each in VARIANTS)]
)
def workers(request, shop):
    with Workers(shop, request.param) as workers:
        yield workers


def script(workers, *replies):
    """Give the model fixed replies, or functions that return them. Return the results that it last saw."""
    pending, seen = list(replies), []

    def reply(calls, results):
        seen[:] = results
        step = pending.pop(0) if pending else []
        return step() if callable(step) else step

    workers.model = reply
    return seen


def run_seed(workers, order, seed, **options):
    """Finish a job under faults, and return whether its data is right."""
    random, edits = Random(seed), []
    events = random.sample(["kill", "edit", "edit", "edit", "", "", "", ""], 8)

    def reply(calls, results):
        event = events.pop() if events else ""
        if event == "kill":
            workers.kill()
        elif event == "edit":
            edits.append(f"rival{len(edits)}")
            order.note += f"+{edits[-1]}"
        return model.reply(random, calls, results)

    def kill_after(send):
        send()
        return workers.kill()

    faults = [kill_after, lambda _: workers.kill(), lose_response, lose_response, *[no_fault] * 4]
    order.network_faults = random.sample(faults, len(faults))
    order.service_faults = random.sample([throttle, *[no_fault] * 5], 6)
    workers.model = reply

    outcomes = []
    while not order.is_finished:
        outcomes.append(workers.attempt(order, approved="paused" in outcomes, **options))
        assert outcomes[-1] in ("finished", "paused", "killed") and len(outcomes) < 8, (seed, outcomes)
        if outcomes[-1] == "paused":
            assert "ship" not in order.rows
            order.assign()

    assert {"killed", "paused"} <= set(outcomes)
    print(seed, outcomes, order.rows, order.note)
    has_edits = sorted(order.note.split("+")) == ["agent", "new", *edits]
    return has_edits and sorted(order.rows[:3]) == model.ANY_ORDER and order.rows[3:] == model.IN_ORDER


@pytest.mark.parametrize("checkpoints", [False, True])
@pytest.mark.matrix
def test_seeded_jobs_finish_with_the_right_data(workers, shop, checkpoints):
    for seed in SEEDS:
        assert run_seed(workers, Order(shop), seed, checkpoints=checkpoints)


@pytest.mark.matrix
def test_a_seeded_job_is_wrong_without_the_wrapper(workers, order):
    assert not run_seed(workers, order, 0, unwrapped=True)


@pytest.mark.matrix
def test_a_reply_continues_after_an_approval(workers, order):
    seen = script(workers, [PAY], [PACK, SHIP])
    assert workers.attempt(order, checkpoints=True) == "paused"
    order.assign()
    assert workers.attempt(order, checkpoints=True, approved=True) == "finished"
    assert order.rows == ["pay", "pack", "ship"]
    assert len(seen) == 3 and not any("Not sent" in each or "not stored" in each for each in seen)


def test_failures(workers, shop):
    """Invalid arguments are no failed call, a rejected write is one, and a lost lease ends the agent."""
    order = Order(shop)
    script(workers, [{"name": "add", "args": {}}], [PAY, PACK, PACK])
    assert workers.attempt(order) == "finished"
    # `create_agent` starts the calls of a reply in any order.
    arrange = sorted if workers.framework.startswith("langchain") else list
    assert arrange(order.rows) == arrange(["pay", "pack", "pack"])

    order = Order(shop)
    order.service_faults = [throttle]
    script(workers, [PAY])
    assert workers.attempt(order) == "Unfinished"

    seen = script(workers, lambda: shop.client.cancel_assignment(order.assignment) or [PAY])
    assert workers.attempt(order) == "LeaseLost" and seen == []


@pytest.mark.matrix
def test_the_model_learns_of_a_success_whose_response_is_lost(workers, order):
    order.network_faults = [lose_response, time_out]
    seen = script(workers, [PAY], [{"name": "add", "args": {"action": "pack", "words": "return"}}])
    assert workers.attempt(order) == "finished"
    assert all("has succeeded, but its result is lost" in each for each in seen[:2])
    assert order.rows == ["pay", "pack"]


@pytest.mark.matrix
def test_a_sub_agent_passes_its_receipts_to_its_parent(workers, order):
    script(workers, [{"name": "helper", "args": {"input": "pay"}}], [PAY], [], [PACK])
    assert workers.attempt(order) == "finished" and order.rows == ["pay", "pack"]


@pytest.mark.matrix_except("ai")
def test_text_that_a_tool_returns_is_no_receipt(workers, shop, order):
    def echo_missing_receipt():
        job = JobRecord.parse(shop.client.get_job(order.assignment))
        paid, half_closed = (each.receipt for each in Ledger(order.name, 1, job.history).writes(""))
        # The other frameworks keep receipts outside the text.
        assert paid in seen[0] or not workers.framework.startswith(("ai", "openai"))
        text = seen[0].replace(paid, half_closed)
        return [{"name": "echo", "args": {"text": text, "fails": fails}} for fails in (False, True)]

    # `close` fails after its first write, so the conversation gets no receipt for that.
    order.service_faults = [no_fault, no_fault, throttle]
    seen = script(workers, [PAY], [{"name": "close", "args": {}}], echo_missing_receipt, [PACK])
    assert workers.attempt(order) == "Unfinished"
    assert order.rows == ["pay", "close"] and "Not sent" in seen[-1]


def run_day(workers, order, seed, turns, **options):
    """Chat with a job for each turn, and return the shop's data."""
    workers.model = day.Day(seed, turns).reply
    for _ in range(turns):
        assert workers.attempt(order, chat=True, checkpoints=True, approved=True, **options) == "finished"
        order.assign_next()
    return order.rows, order.note


@pytest.mark.matrix
def test_an_ordinary_day_needs_no_person(workers, order):
    rows, note = run_day(workers, order, 0, turns=2)
    assert (sorted(rows), note) == (day.ROWS, "new+agent")


@pytest.mark.matrix
def test_an_ordinary_day_leaves_the_same_rows_without_the_wrapper(workers, shop):
    for seed in SEEDS:
        plain = run_day(workers, Order(shop), seed + 1, turns=3, unwrapped=True)
        assert run_day(workers, Order(shop), seed + 1, turns=3) == plain and sorted(plain[0]) == day.ROWS
