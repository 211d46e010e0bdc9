"""The program in docs/guides/walkthrough.md, and the commands of rules.md, which continues that guide."""

import pytest

from ..pages import blocks
from . import runs
from .programs import shows

pytestmark = pytest.mark.matrix

PAGE, RULES = "guides/walkthrough.md", "guides/rules.md"
ALERTS = "/v1/notification-policies"


@runs("page.py")
def test_a_write_waits_for_approval_and_the_rules_sort_later_ones(guide):
    rule, ask, review, approve, audit = blocks(PAGE, "sh")
    paused, request, created, approver = blocks(PAGE, "text")
    guide.alerts()

    guide.run("page.py", command=rule + ask, output=paused)
    assert guide.get(f"{ALERTS}/payments", 8088).status_code == 404

    guide.run("page.py", command=review + approve + audit, output=request + created + approver)
    assert guide.get(f"{ALERTS}/payments", 8088).json()["destinations"] == ["pager"]

    (guide.directory / "policy.yaml").write_text(blocks(RULES, "yaml")[0])
    output = guide.shell("".join(blocks(RULES, "sh")))
    assert shows(*blocks(RULES, "text"), output), output

    # Under those rules, the same worker creates another alert without asking.
    guide.replace("/payments", "/billing")
    job = "ringfence job assign page-for-billing --scope notification-policy/billing"
    guide.run("page.py", command=f'python page.py "$({job})"', output=created)
