"""One local cluster for each user. If the tests run as root, the ordinary user is `nobody`."""

import os
import shutil
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import cache
from pathlib import Path

import pytest

from gateway.real.support import program
from harness import Binaries
from harness.gateway import MockUpstream, Reply
from harness.selection import first_in_ci

from .account import NOBODY, Account
from .local_cluster import LocalCluster


@pytest.fixture(scope="package")
def public(binaries: Binaries) -> Iterator[Path]:
    """A directory with the programs, because `nobody` may be unable to read the checkout."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name).resolve()
        for each in (directory, directory / "bin"):
            each.mkdir(exist_ok=True)
            each.chmod(0o755)
        for file in (binaries.ringfence, program("bwrap", "bubblewrap")):
            os.chmod(shutil.copy(file, directory / "bin"), 0o755)
        yield directory


def new_home(public: Path, uid: int) -> tuple[Path, Path]:
    """Return a home, which is alone in its parent, and a working directory in it."""
    parent = Path(tempfile.mkdtemp(dir=public))
    home, project = parent / "home", parent / "home/project"
    project.mkdir(parents=True)
    for directory in (parent, home, project):
        os.chown(directory, uid, uid if uid == NOBODY else -1)
    return home, project


@pytest.fixture(scope="package")
def cluster_of(
    public: Path, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Callable[[int], LocalCluster]]:
    env, logs = {"PATH": f"{public}/bin:/usr/local/bin:/usr/bin:/bin"}, tmp_path_factory.mktemp("confine")
    with ExitStack() as stack:
        yield cache(lambda uid: LocalCluster(Account(uid, *new_home(public, uid), env, logs, stack)))


@pytest.fixture(params=first_in_ci("ordinary", "root"))
def user(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def cluster(user: str, cluster_of: Callable[[int], LocalCluster]) -> LocalCluster:
    if user == "root" and os.getuid() != 0:
        pytest.skip("needs root")
    cluster = cluster_of(0 if user == "root" else os.getuid() or NOBODY)
    cluster.upstream.reset()
    return cluster


@pytest.fixture
def owner(cluster: LocalCluster, tmp_path: Path, cleanup: ExitStack) -> Account:
    """The user in the directory in which the cluster was started."""
    return replace(cluster.owner, logs=tmp_path, cleanup=cleanup)


@pytest.fixture
def account(owner: Account, cluster: LocalCluster, public: Path) -> Account:
    """The user with a new home and an empty working directory."""
    home, directory = new_home(public, owner.uid)
    return replace(owner, home=home, directory=directory).with_env(RINGFENCE_DIR=cluster.data)


@pytest.fixture
def other() -> Iterator[MockUpstream]:
    """A server that is not an upstream."""
    with closing(MockUpstream()) as mock:
        mock.default = Reply(200, b"other")
        yield mock


@pytest.fixture
def repository(account: Account) -> None:
    """Make the working directory a repository with one commit."""
    account.write("~/.gitconfig", "[user]\nname = Zoë Example\nemail = zoe@example.test\n")
    account.run("git init -b main; git commit --allow-empty -m first")
