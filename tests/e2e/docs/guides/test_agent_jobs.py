"""The programs in docs/guides/agent-jobs.md."""

import pytest

from agent_jobs.shop import OFFLINE
from harness import REPOSITORY

from ..pages import blocks
from . import runs
from .programs import examples

PAGE = "guides/agent-jobs.md"
PYTHON = ["on_langgraph.py", "on_pydantic.py", "on_openai.py"]


@pytest.mark.parametrize("name", [*PYTHON, "on-ai.ts"])
def test_an_integration_adds_at_most_five_lines(page_programs, name):
    assert 0 < page_programs[name].code.count(" added\n") <= 5


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("name", "command"),
    [
        *(
            pytest.param(name, f"python {name}", marks=runs(name, "tools.py", "scripted.py"))
            for name in PYTHON
        ),
        pytest.param("on-ai.ts", "node on-ai.js", marks=runs("on-ai.ts", "scripted-model.ts")),
    ],
)
def test_a_retry_neither_skips_nor_repeats(guide, name, command):
    guide.env |= OFFLINE
    guide.programs["shop.py"] = examples(REPOSITORY / "docs/guides/assignments.md")["shop.py"]
    guide.serve("shop.py")

    script = blocks(PAGE, "sh")[0].replace("python on_langgraph.py", command).replace("agent-7", name)
    guide.run(name, command=script, output=blocks(PAGE, "text")[0].rstrip())


@pytest.mark.matrix
@runs("pay_once.py", "scripted.py")
def test_a_slot_stops_a_second_payment(guide):
    guide.env |= OFFLINE
    guide.run("pay_once.py", guide.shell("ringfence job assign pay-7 --scope orders/7").strip())
