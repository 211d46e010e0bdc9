"""A single-node cluster and a guarded service to compare the specifications with."""

from collections.abc import Callable

import pytest

from harness import Cluster, Service


@pytest.fixture
def cluster(make_cluster: Callable[..., Cluster]) -> Cluster:
    return make_cluster(1)


@pytest.fixture
def service(cluster: Cluster, make_service: Callable[..., Service]) -> Service:
    return make_service("notification-policy", cluster)
