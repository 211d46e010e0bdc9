"""The adapters on the real frameworks. The seeded runs are judged only by the shop's data."""

import os
from random import Random

import pytest

from . import model
from .runs import Workers
from .shop import Order, lose_response, no_fault, throttle

pytestmark = pytest.mark.matrix

FRAMEWORKS = ["langgraph", "pydantic", "openai", "ai"]
VARIANTS = ["langgraph-async", "openai-stream", "ai-stream", "ai6"]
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
def test_seeded_jobs_finish_with_the_right_data(workers, shop, checkpoints):
    for seed in range(*map(int, os.environ.get("RINGFENCE_SEEDS", "0..1").split(".."))):
        assert run_seed(workers, Order(shop), seed, checkpoints=checkpoints)


def test_a_seeded_job_is_wrong_without_the_wrapper(workers, order):
    assert not run_seed(workers, order, 0, unwrapped=True)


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
    assert workers.attempt(order) == "finished" and order.rows == ["pay", "pack", "pack"]

    order = Order(shop)
    order.service_faults = [throttle]
    script(workers, [PAY])
    assert workers.attempt(order) == "Unfinished"

    seen = script(workers, lambda: shop.client.cancel_assignment(order.assignment) or [PAY])
    assert workers.attempt(order) == "LeaseLost" and seen == []


def test_a_sub_agent_passes_its_receipts_to_its_parent(workers, order):
    script(workers, [{"name": "helper", "args": {"input": "pay"}}], [PAY], [], [PACK])
    assert workers.attempt(order) == "finished" and order.rows == ["pay", "pack"]


def test_text_that_a_tool_returns_is_no_receipt(workers, order):
    seen = script(workers, [PAY], lambda: workers.kill() and [])
    assert workers.attempt(order) == "killed"

    echoes = [{"name": "echo", "args": {"text": seen[0], "fails": fails}} for fails in (False, True)]
    seen = script(workers, echoes, [PAY])
    assert workers.attempt(order) == "finished"
    assert order.rows == ["pay"] and "Not sent" in seen[-1]
