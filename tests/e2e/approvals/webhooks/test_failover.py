"""Delivery is at least once across leader changes and restarts."""

import pytest

from harness import wait_until

from .support import count, freeze, gated_tenant, request_approval, wait_idle


def test_messages_survive_a_leader_kill_and_a_restart_of_all_nodes(make_cluster, pager):
    cluster = make_cluster(config={"webhooks": [pager.config()]})
    tenant = gated_tenant(cluster)
    pager.respond = lambda _: 503
    pager.start()
    first = request_approval(tenant)
    [attempt, *_] = wait_until("the first leader tries", lambda: pager.about(first))
    pager.close()

    cluster.leader().kill()
    second = request_approval(tenant)
    wait_until("the next leader has both messages", lambda: count(cluster, "pending", "pager") == 2)
    cluster.close()
    cluster.start()
    pager.respond = lambda _: 204
    pager.start()

    assert pager.wait_accepted(first).id == attempt.id
    assert pager.verify(pager.wait_accepted(second))["data"]["approval"] == second


@pytest.mark.matrix
def test_a_delivered_message_is_not_sent_again_once_the_cursor_is_committed(make_cluster, pager):
    cluster = make_cluster(config={"webhooks": [pager.config()]})
    pager.respond = lambda _: 503
    pager.start()
    old = freeze(cluster, "old")
    wait_until("the leader tries", lambda: pager.about(old))
    leader = cluster.leader()
    index = leader.applied_index
    pager.respond = lambda _: 204
    pager.wait_accepted(old)
    # The cluster is otherwise idle, so the next entry is the cursor.
    wait_until("the cursor is committed", lambda: leader.applied_index > index)
    attempts = len(pager.about(old))

    cluster.leader().kill()

    pager.wait_accepted(freeze(cluster, "new"))
    wait_idle(cluster, "pager")
    assert len(pager.about(old)) == attempts


@pytest.mark.matrix
def test_a_new_webhook_gets_no_earlier_events(make_cluster, pager):
    cluster = make_cluster(1)
    old = freeze(cluster, "old")
    [node] = cluster.nodes
    node.stop()
    node.config["webhooks"] = [pager.start().config()]
    assert node.try_start()

    pager.wait_accepted(freeze(cluster, "new"))

    wait_idle(cluster, "pager")
    assert not pager.about(old)
