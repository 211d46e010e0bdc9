"""Rules and budgets under parallel replicas, and across a restart."""

from dataclasses import replace

import pytest

from approvals.rules.tenant import Tenant
from compat.replication import append_entries, snapshots
from harness import wait_until

from ..http_support import PENDING, result
from .support import DENIED, budget


@pytest.mark.matrix
def test_parallel_writes_stop_at_the_budget_and_the_rest_have_diffs(under, store, background):
    writer = under(budget(10))
    both = [writer, replace(under(budget(10)), run=writer.run)]
    responses = list(background.map(lambda number: both[number % 2].put(f"team/{number}"), range(30)))
    held = [response for response in responses if result(response) != 200]
    assert (len(store), len(held)) == (10, 20)
    assert all({"diff", "allowance"} <= writer.view(response).keys() for response in held)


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
    assert [result(writer.put(f"team/{name}")) for name in "cd"] == [200, PENDING]
    assert result(writer.delete("team/a")) == DENIED
