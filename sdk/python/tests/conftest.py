import socket

import pytest

from ringfence import _execution, _executor, _resends
from ringfence._callers import LOCAL_CALLS
from ringfence._job import lookup

from .support import Cluster


@pytest.fixture(autouse=True)
def no_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*args: object, **options: object) -> None:
        pytest.fail("this test uses the network; move it to tests/e2e")

    monkeypatch.setattr(socket, "getaddrinfo", fail)
    monkeypatch.setattr(socket.socket, "connect", fail)


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Cluster:
    cluster = Cluster()
    for module in (_execution, _executor, _resends, lookup):
        monkeypatch.setattr(module, "now", cluster.clock.now)
    monkeypatch.setattr(_resends, "time", cluster.clock)
    LOCAL_CALLS.requeued.clear()
    return cluster
