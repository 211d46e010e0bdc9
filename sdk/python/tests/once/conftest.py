import pytest

from ..support import Cluster
from .slot import Slot


@pytest.fixture
def slot(cluster: Cluster) -> Slot:
    return Slot(cluster)
