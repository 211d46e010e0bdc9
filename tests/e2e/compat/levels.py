"""Feature levels."""

from harness import Cluster, wait_until

OLD_LEVEL = 3
HOLD = "cluster.max_feature_level"


def levels(cluster: Cluster) -> set[float]:
    return {node.metrics()["ringfence_feature_level"] for node in cluster.running}


def wait_level_raised(cluster: Cluster) -> None:
    wait_until("the feature level has risen on all nodes", lambda: min(levels(cluster)) > OLD_LEVEL)
