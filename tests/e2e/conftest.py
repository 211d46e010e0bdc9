"""Fixtures for the end-to-end tests. Process logs stay in each test's `tmp_path`."""

import itertools
from contextlib import ExitStack, closing

import pytest
from harness import Binaries, Cluster, Postgres, Process, Service


def pytest_configure(config):
    config.addinivalue_line("markers", "long: takes more than about 20 s; deselect with -m 'not long'")


@pytest.fixture(scope="session")
def binaries():
    return Binaries.from_environment()


@pytest.fixture(scope="session")
def postgres():
    with closing(Postgres()) as server:
        yield server


@pytest.fixture
def cleanup():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def make_cluster(tmp_path, binaries, cleanup):
    """Create a `Cluster`. Pass `start=False` to configure individual nodes first."""
    numbers = itertools.count(1)

    def make(size=3, *, binaries=binaries, config=None, proxied=False, start=True):
        cluster = Cluster(tmp_path / f"cluster-{next(numbers)}", binaries, size, config, proxied)
        cleanup.callback(cluster.close)
        return cluster.start() if start else cluster

    return make


@pytest.fixture
def make_service(tmp_path, binaries, cleanup):
    """Start an example `Service` that trusts a cluster."""

    def make(name, cluster, *args, db=None, binaries=binaries):
        service = Service(name, tmp_path, binaries, cluster.urls, db)
        cleanup.callback(service.kill)
        return service.start(*args)

    return make


@pytest.fixture
def spawn(tmp_path, cleanup):
    """Start a background `Process` that is stopped after the test."""
    numbers = itertools.count(1)

    def start(*command, **options):
        process = Process(command, tmp_path / f"process-{next(numbers)}", **options)
        cleanup.callback(process.stop)
        return process

    return start
