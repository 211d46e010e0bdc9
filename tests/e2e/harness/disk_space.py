"""A pytest plugin that deletes the write-ahead logs in a fixture's directories once the fixture has ended.

pytest keeps those directories until the run ends. Each node preallocates 36 MiB, so a whole run would fill
the tmpfs of scripts/test. The output of the processes stays, for the diagnosis of a failure.
"""

from collections.abc import Generator
from pathlib import Path

import pytest

from .scheduling import SHARED_DIRECTORY

# The directories that belong to a fixture, and those whose fixture has ended in this teardown.
_owned: set[Path] = set()
_ended: list[Path] = []


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(
    fixturedef: pytest.FixtureDef[object], request: pytest.FixtureRequest
) -> Generator[None, object, object]:
    # pytest itself removes `tmp_path`.
    if "tmp_path_factory" not in fixturedef.argnames or fixturedef.argname == "tmp_path":
        return (yield)

    base = request.getfixturevalue("tmp_path_factory").getbasetemp()
    before = set(base.iterdir())
    value = yield

    # This fixture may have requested another one, or a group's server, which outlive it.
    new = set(base.iterdir()) - before - _owned
    own = [path for path in new if not path.is_symlink() and not path.name.startswith(SHARED_DIRECTORY)]
    _owned.update(own)
    request.addfinalizer(lambda: _ended.extend(own))
    return value


# Only now have the fixtures ended that stop the processes.
@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown() -> Generator[None, None, None]:
    try:
        yield
    finally:
        while _ended:
            for log in list(_ended.pop().rglob("*.wal")):
                log.unlink(missing_ok=True)
