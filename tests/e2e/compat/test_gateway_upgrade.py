"""A three-node cluster and then two explicit gateways upgrade in place, under write load."""

import pytest

from harness.gateway import Gateway

from .gateway_load import GatewayLoad
from .rolling import assert_nodes_agree, lift_hold, replace_node, upgrade_replica
from .shop import SCOPE, SECRETS, assert_replays, summary
from .unfinished import Parties
from .workload import HOUR_MS


@pytest.fixture
def cluster(old_cluster):
    return old_cluster


@pytest.fixture
def replicas(cluster, shop, cleanup, tmp_path):
    def start(name):
        gateway = Gateway(tmp_path / name, cluster, shop.config, SECRETS)
        cleanup.callback(gateway.kill)
        return gateway.start()

    return [start("first"), start("second")]


def test_every_key_replays_after_an_upgrade_under_load(cluster, replicas, shop, binaries, cleanup):
    run = cluster.run()
    run.acquire(SCOPE, ttl_ms=HOUR_MS)
    parties = Parties(shop, run, cluster.role("approver"))
    # One set is finished while both versions of the gateway serve, and one after the upgrade.
    early, late = (parties.leave_unfinished(replicas[1], prefix) for prefix in ("early", "late"))
    load = GatewayLoad(replicas, run)
    cleanup.callback(load.stop)
    load.wait_progress()

    for node in [*cluster.followers(), cluster.leader()]:
        replace_node(cluster, node, binaries)
        load.wait_progress()
    lift_hold(cluster)
    load.wait_progress()

    upgrade_replica(replicas[0], binaries)
    load.wait_progress()
    for each in early:
        parties.finish(replicas[0], each)
    upgrade_replica(replicas[1], binaries)
    load.wait_progress()
    for each in late:
        parties.finish(replicas[1], each)
    load.stop()

    for number, (write, response) in enumerate(load.acknowledged):
        assert_replays(write.send(replicas[number % 2], run), response, write)
        if "/refunds/" in write.path:
            assert_replays(write.with_new_key().send(replicas[number % 2], run), response, write)
    for each in early + late:
        one, other = (each.write.send(gateway, run) for gateway in replicas)
        assert one.headers["ringfence-operation"] == each.operation
        assert summary(one) == summary(other)

    writes = [write for write, _ in load.acknowledged] + [each.write for each in early + late]
    assert shop.effects == {write.effect: 1 for write in writes}
    operations = parties.approver.items("/v1/operations", limit=1000)
    assert [operation["state"] for operation in operations] == ["succeeded"] * len(writes)
    assert_nodes_agree(cluster)
