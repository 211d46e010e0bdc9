"""Feature levels."""

from harness import Cluster, wait_until

NEWEST_LEVEL = 9
HOLD = "cluster.max_feature_level"


def levels(cluster: Cluster) -> set[float]:
    return {node.metrics()["ringfence_feature_level"] for node in cluster.running}


def wait_level_raised(cluster: Cluster) -> None:
    wait_until(f"all nodes are at level {NEWEST_LEVEL}", lambda: levels(cluster) == {NEWEST_LEVEL})
