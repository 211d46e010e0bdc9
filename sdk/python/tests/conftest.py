import socket

import pytest

from ringfence._job import lookup
from ringfence._once import execution, executor
from ringfence._once.callers import LOCAL_CALLS
from ringfence._request import resends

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
    for module in (execution, executor, resends, lookup):
        monkeypatch.setattr(module, "now", cluster.clock.now)
    monkeypatch.setattr(resends, "time", cluster.clock)
    LOCAL_CALLS.requeued.clear()
    return cluster
