"""A new project for each test, and a shared one whose cluster runs."""

from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from gateway.presets.git_servers import HttpBackend
from harness import Binaries
from harness.gateway import MockUpstream

from .project import Project
from .user import User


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


@pytest.fixture
def newcomer(tmp_path: Path, binaries: Binaries, cleanup: ExitStack) -> User:
    """A user without a set-up, whose background processes end with the test."""
    return User.create(tmp_path / "newcomer", binaries, cleanup)


@pytest.fixture
def user(newcomer: User, git_server: HttpBackend) -> User:
    """The user in a repository, after `gateway add git --global`."""
    newcomer.add_host(git_server)
    return newcomer


@pytest.fixture(scope="module")
def shared_user(
    tmp_path_factory: pytest.TempPathFactory, binaries: Binaries, git_server: HttpBackend
) -> Iterator[User]:
    """Like `user`, for the tests that leave the set-up usable. Its cluster may be stopped."""
    with ExitStack() as stack:
        user = User.create(tmp_path_factory.mktemp("user"), binaries, stack)
        user.add_host(git_server)
        yield user
