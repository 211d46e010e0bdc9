"""A job's unapplied calls do not keep it from finishing on a cluster with low limits."""

import pytest

from .conftest import start_node_driver
from .shop import Shop
from .test_undone import hold, stored

pytestmark = pytest.mark.matrix


@pytest.fixture
def shop(make_cluster, tmp_path, cleanup):
    cluster = make_cluster(1, config={"limits.body_bytes": 4096})
    return cleanup.enter_context(Shop()).start(cluster, tmp_path)


@pytest.fixture
def node_driver(shop, cleanup):
    return cleanup.enter_context(start_node_driver(shop))


def test_a_job_finishes_with_the_calls_that_its_cluster_accepts(take, order):
    worker = hold(take, "add", *({"text": f"{each}{'a' * 1000}"} for each in range(12)))
    assert len(worker.finish().calls) == 12

    count, calls = stored(order)
    assert (count, len(calls)) == (12, 12)
