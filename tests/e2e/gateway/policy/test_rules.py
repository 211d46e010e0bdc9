"""`deny`, `*` and `when` decide on real writes, from feature level 10."""

import pytest

from approvals.tenant import Run, Tenant, outcome
from harness.selection import first_in_ci

from ..http_support import PENDING, result
from ..transparent.support import STALE
from .support import DENIED, HELD, budget

CONFLICT = {**HELD, "when": ["conflict"]}


def test_a_denied_write_names_its_rule_and_reaches_no_one(under, upstream, tenant):
    writer = under({"scope": "docs/open/main"}, {"scope": "docs/*/main", "deny": True})
    denied = writer.put("team/main")
    assert result(denied) == DENIED and "rules[1]" in denied.text and "docs/*/main" in denied.text
    assert result(writer.delete_batch("a", "main")) == DENIED
    assert upstream.requests == [] and tenant.approver.items("/v1/approvals") == []
    assert result(writer.get("team/main")) == 404
    for name in ("open/main", "main", "team/main2", "team/sub/main", "team/main/child"):
        assert result(writer.put(name)) == 200, name


def test_a_rule_on_deletion_also_holds_that_of_a_parent(under):
    writer = under({"scope": "docs/team/keep", "when": ["force", "delete"], "deny": True})
    assert result(writer.put("team/keep")) == result(writer.delete("team/other")) == 200
    assert result(writer.delete("team/keep")) == result(writer.delete("team")) == DENIED
    assert result(writer.delete("elsewhere")) == 200


def test_a_new_denial_stops_an_approved_write_but_not_a_replay(under, tenant, store):
    writer = under(budget(1))
    assert result(writer.put("team/a", key="done")) == 200
    writer.approve(writer.put("team/b"))
    tenant.set_rules({"scope": "docs/**", "deny": True})
    assert result(writer.put("team/b")) == DENIED and list(store) == ["team/a"]
    assert result(writer.put("team/a", key="done")) == 200


@pytest.mark.matrix
def test_denial_binds_explicit_mode_and_plain_operations(make_agent, tenant):
    tenant.set_rules({"scope": "tickets/*/*", "deny": True}, {"scope": "*/prod-eu", "deny": True})
    agent = make_agent()
    assert (result(agent.update()), result(agent.create())) == (DENIED, 201)
    assert outcome(Run(tenant).acquire().try_claim()) == DENIED


@pytest.mark.parametrize("remedy", first_in_ci("read", "accept"))
def test_only_the_write_after_a_conflict_needs_approval(under, store, remedy):
    store["team/a"] = b"old\n"
    writer = under(CONFLICT)
    writer.get("team/a")
    assert result(writer.another().put("team/a", b"theirs\n")) == 200
    assert result(writer.put("team/a")) == STALE
    if remedy == "read":
        writer.get("team/a")
    else:
        writer.cli(writer.run.api, "run", "accept", "docs/team/a")
    pending = writer.put("team/a")
    assert writer.view(pending)["diff"][1:] == ["-theirs", "+new"]
    assert result(writer.put("team/b")) == 200
    writer.approve(pending)
    assert result(writer.put("team/a")) == result(writer.put("team/a", b"later\n")) == 200


@pytest.mark.matrix
def test_a_conflict_outlasts_a_denial_and_further_reads(under, tenant, store):
    store["team/a"] = b"old\n"
    writer = under(CONFLICT)
    writer.get("team/a")
    writer.another().put("team/a", b"theirs\n")
    assert result(writer.put("team/a")) == STALE
    writer.get("team/a")
    approval = writer.approval(writer.put("team/a"))["id"]
    tenant.approver.call("POST", f"/v1/approvals/{approval}/deny", {"reason": "no"})
    writer.get("team/a")
    assert result(writer.put("team/a", b"other\n")) == result(writer.delete("team/a")) == PENDING


@pytest.mark.matrix
def test_a_change_that_was_read_in_time_is_not_a_conflict(under):
    writer = under(CONFLICT)
    writer.get("team/a")
    writer.another().put("team/a", b"theirs\n")
    writer.get("team/a")
    assert result(writer.put("team/a")) == 200


@pytest.mark.parametrize(
    "rule",
    first_in_ci({"scope": "docs/**", "deny": True}, CONFLICT, budget(0), {**HELD, "scope": "docs/*/a"}),
)
def test_the_new_fields_are_rejected_below_feature_level_10(make_cluster, under, upstream, rule):
    tenant = Tenant(make_cluster(1, config={"cluster.max_feature_level": 9}))
    writer = under(HELD, tenant=tenant)
    before = tenant.admin.call("GET", "/v1/policies")
    response = tenant.try_set_rules(rule)
    assert response.is_error and "level 10" in response.text
    assert tenant.admin.call("GET", "/v1/policies") == before
    writer.approve(writer.put("team/a"))
    assert result(writer.put("team/a")) == 200 and len(upstream.requests) == 1
