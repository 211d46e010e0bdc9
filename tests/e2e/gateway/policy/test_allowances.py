"""One decision covers a number of gateway writes, and no more than it states."""

import pytest

from harness.gateway import Reply
from harness.selection import first_in_ci

from ..http_support import PENDING, result
from .support import DENIED, HELD, PER_RUN, budget


@pytest.mark.parametrize("rule", first_in_ci(budget(0), PER_RUN))
def test_a_pending_write_offers_an_allowance_for_its_own_run_and_area(under, tenant, rule):
    writer = under({**HELD, "scope": "docs/team/held"}, {"scope": "docs/team/kept", "deny": True}, rule)
    approval = writer.approval(writer.put("team/a"))["id"]
    shown = writer.cli(tenant.approver, "approval", "show", approval).stdout
    assert f"approval allow {approval} --count N` covers any write on docs/team/**" in shown
    assert writer.allow(approval, "--count", 3).stderr == ""
    assert result(writer.another().put("team/z")) == result(writer.put("other/a")) == PENDING
    assert (result(writer.put("team/held")), result(writer.put("team/kept"))) == (PENDING, DENIED)
    assert [result(writer.put(f"team/{name}")) for name in "abcd"] == [200, 200, 200, PENDING]


@pytest.mark.parametrize(
    ("scope", "name"),
    first_in_ci(("docs/**", "{}"), ("docs/*/*", "team/{}"), ("docs/team/*/main", "team/{}/main")),
)
def test_the_offer_covers_the_siblings_of_the_object(under, scope, name):
    writer = under({**PER_RUN, "scope": scope})
    writer.allow(writer.approval(writer.put(name.format("a")))["id"], "--count", 2)
    assert [result(writer.put(name.format(each))) for each in "abc"] == [200, 200, PENDING]


def test_a_batch_takes_one_for_each_object(under):
    writer = under({**PER_RUN, "actions": ["delete"]}, PER_RUN)
    pending = writer.delete_batch(*"abc")
    assert writer.view(pending)["allowance"] == {
        "scopes": ["docs/team/**"],
        "actions": ["delete"],
        "objects": 3,
    }
    writer.allow(writer.approval(pending)["id"], "--count", 4)
    assert [result(writer.delete_batch(*names)) for names in ("abc", "de")] == [200, PENDING]
    assert (result(writer.put("team/f")), result(writer.delete("team/g"))) == (PENDING, 200)


@pytest.mark.matrix
def test_an_allowance_that_is_too_small_reports_the_waiting_write(under):
    writer = under(PER_RUN)
    approval = writer.approval(writer.delete_batch(*"abc"))["id"]
    assert "still await approval" in writer.allow(approval, "--count", 2).stderr


@pytest.mark.matrix
def test_an_allowance_adds_to_the_budget_and_a_retry_takes_none_of_it(under, store):
    writer = under(budget(1))
    writer.allow(writer.run.id, "--scope", "docs/team/**", "--count", 2)
    assert result(writer.put("team/a")) == 200
    store.faults.append(Reply(429))
    assert [result(writer.put(f"team/{name}", key=name)) for name in "bbbcd"] == [429, 200, 200, 200, PENDING]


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


@pytest.mark.matrix
def test_a_requester_cannot_give_itself_an_allowance(under, tenant, cluster):
    writer = under(PER_RUN)
    approval = writer.approval(writer.put("team/a"))["id"]
    for caller in (
        writer.run.api,
        tenant.orchestrator,
        cluster.role("approver", "orchestrator", tenant.name),
    ):
        assert writer.cli(caller, "approval", "allow", approval, "--count", 5, check=False).returncode
    assert result(writer.put("team/a")) == PENDING
