"""Feature levels."""

import re

from harness import REPOSITORY, Cluster, wait_until

_SOURCE = (REPOSITORY / "crates/core/src/upgrade/level.rs").read_text()
NEWEST_LEVEL = max(map(int, re.findall(r"const \w+: u32 = (\d+);", _SOURCE)))
# Below this level, a node only replays its log.
MIN_SERVED_LEVEL = 16
HOLD = "cluster.max_feature_level"


def levels(cluster: Cluster) -> set[float]:
    return {node.metrics()["ringfence_feature_level"] for node in cluster.running}


def wait_level_raised(cluster: Cluster, level: int = NEWEST_LEVEL) -> None:
    wait_until(f"all nodes are at level {level}", lambda: levels(cluster) == {level})
