"""A new project for each test, and a shared one whose cluster runs."""

from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from gateway.presets.git_servers import HttpBackend
from harness import Binaries
from harness.gateway import MockUpstream

from .project import Project


@pytest.fixture
def project(tmp_path: Path, binaries: Binaries, cleanup: ExitStack) -> Project:
    return Project.create(tmp_path, binaries, cleanup)


@pytest.fixture
def api(project: Project) -> MockUpstream:
    return project.api()


@pytest.fixture(scope="package")
def git_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HttpBackend]:
    with closing(HttpBackend(tmp_path_factory.mktemp("repositories"))) as server:
        yield server


@pytest.fixture(scope="package")
def running(
    tmp_path_factory: pytest.TempPathFactory, binaries: Binaries, git_server: HttpBackend
) -> Iterator[Project]:
    """A repository with the subdirectory `src/deep`, after `gateway add git` and `up`."""
    with ExitStack() as stack:
        project = Project.create(tmp_path_factory.mktemp("running"), binaries, stack)
        (project.directory / "src/deep").mkdir(parents=True)
        project.add_repository(git_server)
        project.up()
        yield project
