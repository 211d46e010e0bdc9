"""Fixtures for the guard tests. The tests of a module share a node and use distinct resources."""

import sys
import uuid
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from harness import REPOSITORY, Api, Binaries, Cluster, Postgres, Process, wait_until

from .support import Releases, migrations


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory, binaries: Binaries) -> Iterator[Cluster]:
    with closing(Cluster(tmp_path_factory.mktemp("cluster"), binaries, size=1)) as cluster:
        yield cluster.start()


@pytest.fixture
def run(cluster: Cluster) -> Api:
    return cluster.run()


@pytest.fixture
def name() -> str:
    """A release ID that no other test uses."""
    return uuid.uuid4().hex


@pytest.fixture
def dsn(postgres: Postgres) -> Iterator[str]:
    dsn = postgres.create_database()
    yield dsn
    # Deleting its files is much slower once they have reached the disk.
    postgres.sql(f"{dsn} dbname=postgres", f"DROP DATABASE {dsn.rpartition('dbname=')[2]} (FORCE)")


@pytest.fixture(params=["rust", "python"])
def language(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def start_releases(
    cluster: Cluster,
    postgres: Postgres,
    tmp_path: Path,
    spawn: Callable[..., Process],
) -> Callable[..., Releases]:
    """Start a `releases` example. With `follow`, a node URL, it follows the fences stream."""

    def start(language: str, dsn: str, follow: str | None = None) -> Releases:
        stream = ["--cluster", follow, "--token", cluster.role("target").token] if follow else []
        if language == "rust":
            nodes = stream or ["--cluster", cluster.urls[0]]
            process = spawn(cluster.binaries.example("releases"), "--db", dsn, *nodes)
        else:
            if not postgres.sql(dsn, "SELECT to_regnamespace('ringfence')"):
                postgres.sql(dsn, migrations())
            script, jwks = REPOSITORY / "examples/python/releases.py", tmp_path / "jwks.json"
            jwks.write_bytes(cluster.nodes[0].get("/.well-known/jwks.json").content)
            process = spawn(sys.executable, script, "--database", dsn, "--jwks", jwks, *stream)
        wait_until("the service listens", lambda: "\n" in process.stdout or not process.running)
        assert process.running, process.stderr
        return Releases(process.stdout.split()[1])

    return start


@pytest.fixture
def releases(start_releases: Callable[..., Releases], language: str, dsn: str) -> Releases:
    return start_releases(language, dsn)
