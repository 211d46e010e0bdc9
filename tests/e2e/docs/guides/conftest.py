"""The tests of a guide share one cluster. Each has its own directory, ports and database."""

import shutil
import tempfile
from collections.abc import Generator, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from harness import Binaries, LocalCluster

from .compilers import link_packages, transpile
from .guide import Guide
from .programs import Program, module_name, pages, programs


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("guide")
    link_packages(directory)
    return directory


@pytest.fixture(scope="module")
def local_cluster(project: Path, binaries: Binaries) -> Iterator[LocalCluster]:
    with closing(LocalCluster(project, binaries)) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def page_programs(request: pytest.FixtureRequest) -> dict[str, Program]:
    [page] = [page for page in pages() if module_name(page) == request.path.stem]
    return programs(page)


@pytest.fixture(scope="module")
def javascript(page_programs: dict[str, Program], project: Path) -> dict[str, str]:
    (project / "transpiled").mkdir()
    return transpile(list(page_programs.values()), project / "transpiled")


@pytest.fixture
def guide(
    request: pytest.FixtureRequest,
    page_programs: dict[str, Program],
    javascript: dict[str, str],
    project: Path,
    local_cluster: LocalCluster,
    binaries: Binaries,
    cleanup: ExitStack,
) -> Guide:
    marks = list(request.node.iter_markers("runs"))
    directory = Path(tempfile.mkdtemp(prefix=f"{request.node.originalname}-", dir=project))
    # Without its own manifest, `npm install` would change the packages of the parent directory.
    shutil.copy(project / "package.json", directory)
    cleanup.callback(local_cluster.reset)
    return Guide(
        {name: page_programs[name] for mark in marks for name in mark.args},
        javascript,
        any(mark.kwargs["own_packages"] for mark in marks),
        directory,
        local_cluster,
        binaries,
        lambda: request.getfixturevalue("postgres"),
        cleanup,
    )


@pytest.hookimpl(wrapper=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> Generator[None, object, object]:
    """Fail a test that passes without checking a program that it declares."""
    result = yield
    if pyfuncitem.get_closest_marker("runs"):
        guide = pyfuncitem.funcargs["guide"]
        assert isinstance(guide, Guide)
        if guide.unchecked:
            pytest.fail(f"the test does not check the result of {sorted(guide.unchecked)}")
    return result
