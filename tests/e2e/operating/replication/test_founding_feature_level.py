"""A cluster started with `ringfence serve` has its founders' feature level as soon as it is ready."""

import pytest

pytestmark = pytest.mark.matrix


def test_operations_work_when_a_founder_dies_as_soon_as_one_node_is_ready(make_cluster):
    cluster = make_cluster(start=False)
    first, second, third = cluster.nodes
    second.start().wait_listening()
    third.start().wait_listening()
    first.start("--bootstrap").wait_ready()

    third.kill()

    cluster.run().call("POST", "/v1/operations", {"resource": "item/1", "action": "put", "command": {}})
