"""Restores that keep the address of a cluster's first node, so that its clients continue."""

import subprocess
import uuid
from collections.abc import Mapping
from pathlib import Path

from harness import Cluster

from .clock import MONTH_S, Clock


def next_fence(cluster: Cluster) -> int:
    return int(cluster.run().acquire(f"fence/{uuid.uuid4().hex}")["fence"])


def lose_data(cluster: Cluster) -> Path:
    """Kill all nodes, move the first one's data directory aside, and return its new path."""
    cluster.close()
    return cluster.nodes[0].data_dir.rename(cluster.directory / f"old-{uuid.uuid4().hex}")


def try_restore(
    cluster: Cluster, source: Path, *options: object, env: Mapping[str, str] | None = None
) -> subprocess.CompletedProcess[str]:
    """Restore the first node from a backup or a data directory, without starting it."""
    origin = ["--from-data-dir", source] if source.is_dir() else [source]
    config = cluster.nodes[0].write_config()
    return cluster.binaries.cli(
        "cluster", "restore", *origin, "--config", config, *options, env=env, check=False
    )


def restore(cluster: Cluster, source: Path, *options: object, env: Mapping[str, str] | None = None) -> str:
    """Replace the cluster with a restored first node, and return the command's messages."""
    node = cluster.nodes[0]
    if node.running:
        lose_data(cluster)
    result = try_restore(cluster, source, *options, env=env)
    assert result.returncode == 0, result.stderr
    node.start().wait_ready()
    return result.stderr


def back_up_after_a_wrong_clock(cluster: Cluster, clock: Clock, backup: Path, is_corrected: bool) -> str:
    """Start one node, store a lease 30 days ahead, and return the messages of a backup."""
    cluster.nodes[0].env |= clock.env
    clock.step_leader(cluster.start(), MONTH_S)
    if is_corrected:
        clock.step_leader(cluster, 0)
    return cluster.cli("cluster", "backup", backup).stderr
