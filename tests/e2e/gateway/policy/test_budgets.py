"""`approval_after` counts each object that a run may have written, once."""

from contextlib import closing
from dataclasses import replace

import pytest

from approvals.tenant import Run, Tenant
from compat.replication import append_entries, snapshots
from harness import wait_until
from harness.gateway import DROP, Reply

from ..http_support import PENDING, is_replay, result
from ..tools.hosts import OK, code
from ..tools.support import Mock, Site
from .support import DENIED, budget


def spend(writer, prefix="team/next"):
    """Return the number of writes that pass before one needs approval."""
    for count in range(20):
        if (status := result(writer.put(f"{prefix}{count}"))) != 200:
            assert status == PENDING
            return count
    pytest.fail("no write needed approval")


def test_each_run_and_rule_has_a_budget_that_replays_and_reads_do_not_use(under):
    writer = under(budget(1, scope="docs/small/**"), budget(3))
    assert [is_replay(writer.put("team/a", key="k")) for _ in range(3)] == [False, True, True]
    writer.get("team/a")
    assert (spend(writer), spend(writer, "small/a")) == (2, 1)
    assert result(writer.put("team/a", key="k")) == 200
    assert spend(writer.another(), "team/other") == 3


def test_an_unknown_write_counts_and_one_without_effect_does_not(under, store):
    writer = under(budget(4))
    store.faults += [DROP, Reply(429), Reply(429)]
    assert writer.operation(writer.put("team/lost"))["state"] == "unknown"
    assert [result(writer.put(f"team/{name}", key=name)) for name in "abb"] == [429, 429, 200]
    assert spend(writer) == 2
    assert result(writer.put("team/a", key="a")) == PENDING


@pytest.mark.matrix
def test_a_failed_write_counts_and_a_stale_one_does_not(under, store):
    writer = under(budget(3))
    writer.get("team/a")
    writer.another().put("team/a", b"theirs")
    store.faults.append(Reply(400))
    assert [writer.put(name).status_code for name in ("team/a", "team/b")] == [412, 400]
    assert spend(writer) == 2


@pytest.mark.matrix
def test_the_last_write_of_a_budget_is_resent_without_approval(under, store):
    writer = under(budget(1), options='idempotency = { header = "Idempotency-Key", retention_ms = 3600000 }')
    store.faults.append(DROP)
    assert result(writer.put("team/a")) == 200 and spend(writer) == 0


def test_a_batch_counts_its_objects_and_waits_as_a_whole(under):
    writer = under(budget(5, actions=["delete"]))
    assert [result(writer.delete_batch(*names)) for names in ("abc", "def", "gh")] == [200, PENDING, 200]
    assert (result(writer.delete("team/i")), result(writer.put("team/j"))) == (PENDING, 200)


@pytest.mark.matrix
def test_parallel_writes_stop_at_the_budget_and_the_rest_have_diffs(under, store, background):
    writer = under(budget(10))
    both = [writer, replace(under(budget(10)), run=writer.run)]
    responses = list(background.map(lambda number: both[number % 2].put(f"team/{number}"), range(30)))
    held = [response for response in responses if result(response) != 200]
    assert (len(store), len(held)) == (10, 20)
    assert all({"diff", "allowance"} <= writer.view(response).keys() for response in held)


@pytest.mark.matrix
def test_writes_that_queue_for_a_lease_do_not_share_the_last_of_a_budget(under, store, background):
    writer = under(budget(1))
    holder = writer.another().run.api
    lease = holder.acquire("docs/team/**")
    queued = [background.submit(writer.put, f"team/{name}") for name in "ab"]
    wait_until("both writes are queued", lambda: len(writer.operations()) == 2)
    holder.call("DELETE", f"/v1/leases/{lease['id']}")
    [held] = [each.result() for each in queued if result(each.result()) != 200]
    assert len(store) == 1 and {"diff", "allowance"} <= writer.view(held).keys()


def test_the_count_survives_an_edit_of_the_policy(under, tenant):
    writer = under(budget(2))
    assert spend(writer) == 2
    tenant.set_rules({"scope": "other/**", "deny": True}, budget(3))
    assert spend(writer, "team/later") == 1


def test_rules_and_counts_survive_a_snapshot_and_a_restart(make_cluster, under):
    cluster = make_cluster(1, config={"raft.snapshot_every": 100})
    rules = [{"scope": "docs/*/a", "when": ["delete"], "deny": True}, budget(3, scope="docs/*/*")]
    writer, node = under(*rules, tenant=Tenant(cluster)), cluster.nodes[0]
    assert result(writer.put("team/a")) == 200
    before = snapshots(node)
    append_entries(cluster, cluster.run(), 100)
    wait_until("a snapshot is written", lambda: snapshots(node) - before)
    assert result(writer.put("team/b")) == 200
    node.kill()
    node.start().wait_ready()
    wait_until("the gateway reaches the node", lambda: writer.get("team/a").is_success)
    assert (spend(writer), result(writer.delete("team/a"))) == (1, DENIED)


def test_explicit_mode_has_a_budget_that_an_allowance_extends(make_agent, tenant, cluster):
    tenant.set_rules(budget(2, scope="tickets/**"))
    agent = make_agent()
    assert [result(agent.create(key)) for key in "aabca"] == [201, 201, 201, PENDING, 201]
    approval = agent.approval(agent.create("c"))["id"]
    cluster.cli("approval", "allow", approval, "--count", 2, token=tenant.approver.token)
    assert [result(agent.create(key)) for key in "cde"] == [201, 201, PENDING]


def test_tool_calls_have_a_budget(make_gateway, tenant, tmp_path, cleanup, background):
    tenant.set_rules({"scope": "notes/kept", "deny": True}, budget(2, scope="notes/*"))
    server = cleanup.enter_context(closing(Mock(tmp_path / "mock", "json modern")))
    site = Site(tenant, server, [make_gateway(server.table())], cleanup)
    host = site.raw()
    codes = [code(host.call("write", path=name, slot=name)) for name in ("kept", "a", "a", "b")]
    assert codes == ["forbidden", OK, OK, OK]
    third = background.submit(host.call, "write", path="c")
    operation = site.wait_for_state("awaiting_approval")
    assert len(server.calls) == 2
    tenant.approve(operation)
    assert code(third.result()) == OK


def test_an_operation_outside_the_gateway_has_no_budget(tenant):
    tenant.set_rules(budget(5, scope="release/**"))
    assert Run(tenant).acquire().claim()["state"] == "awaiting_approval"
