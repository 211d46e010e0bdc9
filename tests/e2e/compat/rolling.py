"""Steps of a rolling upgrade of nodes and gateway replicas."""

from harness import Binaries, Cluster, Node, holds_for
from harness.gateway import Gateway

from .levels import HOLD, wait_level_raised

# Nodes poll each other's feature levels and state digests once a second.
SEVERAL_POLLS_S = 3


def replace_node(cluster: Cluster, node: Node, binaries: Binaries) -> None:
    assert node.stop() == 0, node.log
    node.binaries = binaries
    cluster.wait_caught_up(node.start().wait_ready())


def lift_hold(cluster: Cluster) -> None:
    for node in cluster.nodes:
        del node.config[HOLD]
        replace_node(cluster, node, node.binaries)
    wait_level_raised(cluster)


def upgrade_replica(gateway: Gateway, binaries: Binaries) -> None:
    assert gateway.process.stop() == 0, gateway.log
    gateway.binaries = binaries
    gateway.start()


def assert_nodes_agree(cluster: Cluster) -> None:
    # `metric` fails if a node has exited, which it does when its state digest differs.
    holds_for(
        "all nodes agree",
        lambda: not any(node.metric("ringfence_audit_differs") for node in cluster.nodes),
        SEVERAL_POLLS_S,
    )
    assert not list(cluster.directory.glob("*/diverged.json"))
