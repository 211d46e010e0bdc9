"""A copy of the sources to build from, and a cluster for the quickstarts."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from ringfence.testing import local_cluster

from harness import REPOSITORY, Binaries


@pytest.fixture
def source(tmp_path: Path) -> Path:
    """The SDKs without build output. Tests delete the copy before they run what they installed."""
    copy = tmp_path / "source"
    built = shutil.ignore_patterns("node_modules", "dist", "__pycache__", "*.tgz")
    for directory in ("sdk", "crates/guard/sql"):
        shutil.copytree(REPOSITORY / directory, copy / directory, symlinks=True, ignore=built)
    for file in (".gitignore", "pyproject.toml", "LICENSE-APACHE", "LICENSE-MIT"):
        shutil.copy(REPOSITORY / file, copy)
    return copy


@pytest.fixture(scope="package")
def cluster_dir(tmp_path_factory: pytest.TempPathFactory, binaries: Binaries) -> Iterator[str]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("RINGFENCE_BIN_DIR", str(binaries.ringfence.parent))
        with local_cluster(tmp_path_factory.mktemp("cluster"), nodes=3) as cluster:
            yield str(cluster.directory)
