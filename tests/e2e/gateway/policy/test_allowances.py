"""`approval show` offers an allowance, and `approval allow` grants it or says what it does not cover."""

import pytest

from harness.selection import first_in_ci

from ..http_support import PENDING, result
from .support import HELD, PER_RUN, budget


def test_a_pending_write_offers_an_allowance_for_its_own_run_and_area(under, tenant):
    writer = under(budget(0))
    approval = writer.approval(writer.put("team/a"))["id"]
    shown = writer.cli(tenant.approver, "approval", "show", approval).stdout
    assert f"approval allow {approval} --count N` covers any write on docs/team/**" in shown
    assert writer.allow(approval, "--count", 3).stderr == ""
    assert result(writer.another().put("team/z")) == result(writer.put("other/a")) == PENDING
    assert [result(writer.put(f"team/{name}")) for name in "abcd"] == [200, 200, 200, PENDING]


@pytest.mark.matrix
def test_an_allowance_that_is_too_small_reports_the_waiting_write_and_has_its_action(under):
    writer = under({**PER_RUN, "actions": ["delete"]}, PER_RUN)
    approval = writer.approval(writer.delete_batch(*"abc"))["id"]
    assert "still await approval" in writer.allow(approval, "--count", 2).stderr
    assert (result(writer.put("team/f")), result(writer.delete("team/g"))) == (PENDING, 200)


@pytest.mark.parametrize(
    ("rules", "options"),
    first_in_ci(([HELD], ""), ([], 'approval = "writes"'), ([PER_RUN], 'approval = "writes"')),
)
def test_a_write_that_needs_its_own_decision_says_so(under, rules, options):
    writer = under(*rules, options=options)
    refused = writer.allow(writer.approval(writer.put("team/a"))["id"], "--count", 5, check=False)
    assert refused.returncode == 2 and "offers no allowance" in refused.stderr
    notes = writer.allow(writer.run.id, "--scope", "docs/team/**", "--count", 5).stderr
    assert "still await approval" in notes and (rules == [PER_RUN] or "covers nothing" in notes)
    assert result(writer.put("team/a")) == PENDING
