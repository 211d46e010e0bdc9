"""The programs in docs/guides/agent-jobs.md."""

import pytest

from agent_jobs.shop import OFFLINE
from harness import REPOSITORY
from harness.api import HTTP

from ..pages import blocks
from . import runs
from .programs import programs
from .test_guard_python import wait_for_guard

PAGE = "guides/agent-jobs.md"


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


@runs("on_pydantic.py", "tools.py", "scripted.py")
def test_an_agent_redoes_its_change_after_an_edit_and_is_approved(guide, prices):
    version = guide.cluster.role("admin").send("GET", "/v1/policies").headers["etag"]
    script = "".join(blocks(PAGE, "sh")).replace("--if-match 0", f"--if-match {version}")
    guide.run("on_pydantic.py", command=script, output="".join(blocks(PAGE, "text")[:2]))
    assert prices() == ["180"] and len(guide.cluster.role("approver").items("/v1/approvals")) == 1


@pytest.mark.matrix
@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=runs(name, "tools.py", "scripted.py"))
        for name in ("on_langchain.py", "on_openai.py")
    ],
)
def test_another_framework_keeps_the_edit(guide, prices, name):
    job = guide.shell(f"ringfence job assign {name} --scope 'product/**:optimistic'").strip()
    first, second, *_ = blocks(PAGE, "text")
    guide.run(name, job, output="".join(first.splitlines(keepends=True)[:2]) + second)
    assert prices() == ["180"]


@pytest.mark.matrix
@runs("chat.ts", "scripted-model.ts")
def test_a_chat_route_streams_and_pauses(guide, prices):
    guide.cluster.set_rules({"scope": "product/**", "lease": "forbidden", "approval": "per_operation"})
    guide.serve("chat.ts", port=3000)
    chat = {"id": "a", "messages": [{"id": "1", "role": "user", "parts": [{"type": "text", "text": "Go."}]}]}

    paused = HTTP.post(guide.url(3000), json=chat).text
    assert "It costs 200" in paused and prices() == ["200"]
    guide.cluster.approve()
    finished = HTTP.post(guide.url(3000), json=chat).text
    assert '"type":"error"' not in paused + finished and prices() == ["180"]
    guide.unchecked.clear()


@pytest.mark.matrix
@runs("add_products.py", "tools.py", "scripted.py")
def test_a_tool_makes_two_writes(guide, prices):
    job = guide.shell("ringfence job assign sizes --scope products/new").strip()
    guide.run("add_products.py", job, output="")
    assert prices() == ["100", "300", "500"]


@pytest.mark.matrix
@runs("pay_once.py", "scripted.py")
def test_a_slot_stops_a_second_payment(guide):
    guide.env |= OFFLINE
    guide.run("pay_once.py", guide.shell("ringfence job assign pay-7 --scope orders/7").strip())
