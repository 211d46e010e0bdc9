"""A job's unapplied calls do not keep it from finishing on an older cluster, or on one with low limits."""

import pytest

from harness.selection import first_in_ci

from .conftest import start_node_driver
from .shop import Shop
from .test_undone import hold, stored


@pytest.fixture
def shop(make_cluster, config, tmp_path, cleanup):
    cluster = make_cluster(1, config=config)
    return cleanup.enter_context(Shop()).start(cluster, tmp_path)


@pytest.fixture
def node_driver(shop, cleanup):
    return cleanup.enter_context(start_node_driver(shop))


@pytest.mark.parametrize(
    ("config", "expected"),
    first_in_ci(({"cluster.max_feature_level": 14}, (0, 0)), ({"limits.body_bytes": 4096}, (12, 12))),
    ids=["older", "small-bodies"],
)
def test_a_job_finishes_with_the_calls_that_its_cluster_accepts(take, order, expected):
    worker = hold(take, "add", *({"text": f"{each}{'a' * 1000}"} for each in range(12)))
    assert len(worker.finish().calls) == 12

    count, calls = stored(order)
    assert (count, len(calls)) == expected
