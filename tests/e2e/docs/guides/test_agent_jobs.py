"""The programs in docs/guides/agent-jobs.md."""

import json

import pytest

from harness import REPOSITORY, wait_until
from harness.api import HTTP
from jobs.agents.shop import OFFLINE

from ..pages import blocks
from . import runs
from .programs import programs
from .test_guard_python import wait_for_guard

PAGE = "guides/agent-jobs.md"
APPROVAL_OUTPUT = """\
It costs 100 cents.
Not written (status 412). These have changed …: shop/products/1. Read each one by itself, …
It costs 200 cents.
Not written yet. This call awaits a person's approval. …
Not sent. This job has made the earlier calls below. …
The calls below were not applied, because they were not based on the current data. …
- set_price {"cents":90,"id":1}
The calls below were not applied, because they were approved only later, …
* set_price {"cents":180,"id":1}
It costs 200 cents.
{"cents":180}
Not applied (conflict): set_price {"cents":90,"id":1}
  Applied later: set_price {"cents":180,"id":1}
"""


@pytest.fixture
def prices(guide):
    """Start the protected shop, and return a function that reads its prices."""
    guide.env |= OFFLINE
    shop = programs(REPOSITORY / "docs/guides/guard-python.md")
    guide.programs |= {name: shop[name] for name in ("shop.py", "create_tables.py", "shop_app.py")}
    guide.run("create_tables.py", output="")
    guide.serve("shop_app.py", "uvicorn shop_app:app --port 8080")
    wait_for_guard(guide, "/products/1")
    return lambda: guide.sql("SELECT cents FROM products ORDER BY id").split()


@pytest.mark.matrix
@runs("with_approval.py", "tools.py", "scripted.py")
def test_an_agent_redoes_its_change_after_an_edit_and_is_approved(guide, prices):
    admin = guide.cluster.role("admin")
    products = {"scope": "shop/products/**", "lease": "forbidden"}
    edits = products | {"actions": ["edit"], "approval": "per_operation", "approve_within_ms": 259_200_000}
    guide.cluster.set_rules(edits, products)
    job_id = guide.shell("ringfence job assign discount-2 --scope 'shop/**:optimistic'").strip()
    worker = guide.start("with_approval.py", job_id)

    def has_paused():
        assert worker.running, worker.stderr
        return any(each["job"] == "discount-2" for each in admin.items("/v1/assignments", state="paused"))

    # The console sends this same request.
    wait_until("the job pauses", has_paused, 180)
    approval = guide.cluster.approve()
    guide.finish("with_approval.py", worker, APPROVAL_OUTPUT)
    assert prices() == ["180"] and len(guide.cluster.role("approver").items("/v1/approvals")) == 1
    assert approval["expires_in_ms"] > 2 * 86_400_000


@pytest.mark.matrix
@runs("on_pydantic.py", "tools.py", "scripted.py")
def test_an_agent_keeps_the_edit(guide, prices):
    guide.run("on_pydantic.py", command=blocks(PAGE, "sh")[0], output=blocks(PAGE, "text")[0])
    assert prices() == ["180"]


@pytest.mark.matrix
@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=runs(name, "tools.py", "scripted.py"))
        for name in ("on_langchain.py", "on_openai.py")
    ],
)
def test_another_framework_keeps_the_edit(guide, prices, name):
    job = guide.shell(f"ringfence job assign {name} --scope 'shop/**:optimistic'").strip()
    guide.run(name, job, output=blocks(PAGE, "text")[0])
    assert prices() == ["180"]


@pytest.mark.matrix
@runs("on-vercel.ts", "scripted-model.ts")
def test_the_ai_sdk_keeps_the_edit(guide, prices):
    job = guide.shell("ringfence job assign vercel --scope 'shop/**:optimistic'").strip()
    guide.run("on-vercel.ts", job)
    assert prices() == ["180"]


def send(guide, chat, text):
    """Add a message and its reply to a chat, as the AI SDK's client does. Return the reply's parts."""
    chat.append({"id": str(len(chat)), "role": "user", "parts": [{"type": "text", "text": text}]})
    lines = HTTP.post(
        guide.url(3000), json={"id": guide.directory.name, "messages": chat}, timeout=120
    ).text.splitlines()

    parts = []
    for chunk in (json.loads(line[6:]) for line in lines if line.startswith("data: {")):
        kind = chunk.pop("type")
        assert kind != "error", chunk
        if kind == "start-step":
            parts.append({"type": "step-start"})
        elif kind == "tool-input-available":
            parts.append({"type": f"tool-{chunk.pop('toolName')}", **chunk})
        elif kind.startswith("tool-output-"):
            parts[-1] |= {"state": kind.removeprefix("tool-"), **chunk}
        elif kind == "text-delta":
            parts.append({"type": "text", "text": chunk["delta"]})
        elif kind.startswith("data-"):
            parts.append({"type": kind, **chunk})
    chat.append({"id": str(len(chat)), "role": "assistant", "parts": parts})
    return {part["type"]: part for part in parts}


def pending(guide):
    return guide.cluster.role("approver").items("/v1/approvals", state="pending")


def unapplied(reply):
    return [call["state"] for call in reply["data-unapplied"]["data"]]


@pytest.fixture
def chat(guide, prices):
    """Return a chat whose job has paused for the approval of a price of 180."""
    guide.cluster.set_rules({"scope": "shop/products/**", "lease": "forbidden", "approval": "per_operation"})
    guide.serve("chat.ts", port=3000)
    guide.unchecked.clear()
    chat = []
    assert "data-unapplied" not in send(guide, chat, "Go.") and prices() == ["200"]
    return chat


def check_that_a_new_job_can_write(guide, prices, chat, price):
    send(guide, chat, "Lower it once more.")
    guide.cluster.approve()
    assert unapplied(send(guide, chat, "Go on.")) == [] and prices() == [price]


@pytest.mark.matrix
@runs("chat.ts", "scripted-model.ts")
def test_the_next_message_of_a_chat_continues_its_paused_job(guide, prices, chat):
    assert "data-unapplied" not in send(guide, chat, "Thanks.") and len(pending(guide)) == 1

    guide.cluster.approve()
    assert unapplied(send(guide, chat, "It is approved, go on.")) == ["conflict"]
    assert prices() == ["180"] and not pending(guide)
    assert "text" not in send(guide, chat, "Thanks.")


@pytest.mark.matrix
@runs("chat.ts", "scripted-model.ts")
def test_a_chat_learns_of_the_write_in_a_lost_reply(guide, prices, chat):
    guide.cluster.approve()
    send(guide, chat, "It is approved, go on.")
    chat.pop()

    reply = send(guide, chat, "Go on.")
    assert 'setPrice {"cents":180,"id":1}: done' in reply["text"]["text"]
    assert unapplied(reply) == [] and prices() == ["180"] and not pending(guide)
    check_that_a_new_job_can_write(guide, prices, chat, "162")


@pytest.mark.matrix
@runs("chat.ts", "scripted-model.ts")
def test_a_chat_continues_after_its_job_is_canceled(guide, prices, chat):
    orchestrator = guide.cluster.role("orchestrator")
    jobs = orchestrator.items("/v1/assignments", state="paused")
    [job] = [each["job"] for each in jobs if guide.directory.name in each["job"]]
    guide.shell(f"ringfence job cancel {job}")

    reply = send(guide, chat, "Go on.")
    assert 'setPrice {"cents":180,"id":1}: not_done' in reply["text"]["text"]
    assert unapplied(reply) == [] and prices() == ["200"] and not pending(guide)
    check_that_a_new_job_can_write(guide, prices, chat, "180")


@pytest.mark.matrix
@runs("chat.ts", "scripted-model.ts")
def test_a_chat_reports_an_approval_that_its_model_leaves_unused(guide, prices, chat):
    guide.cluster.approve()
    assert unapplied(send(guide, chat, "Thanks.")) == ["conflict", "approved"] and prices() == ["200"]
    check_that_a_new_job_can_write(guide, prices, chat, "180")


@pytest.mark.matrix
@runs("add_products.py", "tools.py", "scripted.py")
def test_a_tool_makes_two_writes(guide, prices):
    job = guide.shell("ringfence job assign sizes --scope 'shop/**:optimistic'").strip()
    guide.run("add_products.py", job, output="")
    assert prices() == ["100", "300", "500"]


@pytest.mark.matrix
@runs("pay_once.py", "tools.py", "scripted.py")
def test_a_slot_stops_a_second_payment(guide):
    guide.env |= OFFLINE
    guide.run("pay_once.py", guide.shell("ringfence job assign pay-7 --scope orders/7").strip())
