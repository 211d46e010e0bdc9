"""Starts an empty cluster for one test."""

from pathlib import Path

from ringfence.testing import local_cluster


def test_first_fence(tmp_path: Path) -> None:
    with local_cluster(tmp_path / "cluster") as cluster:
        with cluster.client().run("a") as run, run.lease("release/prod-eu") as lease:
            assert lease.fence == 1
