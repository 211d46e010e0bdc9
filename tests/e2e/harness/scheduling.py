"""A pytest plugin that makes xdist's `--dist loadscope` assign groups of tests, the longest first.

A group is a directory, or the modules of all directories that use one costly server. Its cluster, its browser
or its server then starts only once. A large group is divided, because one worker would take too long for it.
"""

from collections.abc import Callable, Generator, Iterable
from contextlib import AbstractContextManager, ExitStack
from functools import cached_property
from itertools import groupby
from pathlib import Path
from typing import Any, TypeVar, cast

import pytest

T = TypeVar("T")
ROOT = "tests/e2e/"
# The modules `test_NAME*.py` form the group NAME.
SERVER_GROUPS = ["kubernetes", "s3"]
# The start of the name of such a server's directory.
SHARED_DIRECTORY = "shared"
# A unit of work takes no further module once it has this many cases.
UNIT_CASES = 250
# A group that starts late and runs long would leave the other workers idle. The rest follow by name.
LONGEST_FIRST = [
    "jobs/workers",
    "approvals/console",
    "jobs/agents",
    "gateway/presets",
    "guard/conformance",
    "s3",
    "kubernetes",
    "guard/protected_tables",
    "guard/python_sdk/protected",
    "compat",
    "leases/python_client",
    "operating/deploy",
    "operating/replication",
    "operating/maintenance",
    "gateway/faults",
    "gateway/tools",
    "jobs/queues",
    "jobs/soak",
    "jobs/together",
    "docs/guides",
    "compat/programs",
    "guard/sql",
    "gateway/chaos",
    "gateway/chaos/keyless",
    "gateway",
    "gateway/real",
    "gateway/tools/real",
    "gateway/collisions",
    "gateway/terminal",
    "gateway/first_use",
    "approvals/webhooks",
    "docs",
    "operating/capacity",
    "jobs/examples",
    "leases/openapi_clients",
    "gateway/transparent",
    "operating/network",
    "gateway/confine",
    "guard/python_sdk",
    "guard/python_sdk/library",
]

_servers: dict[object, object] = {}
_running = ExitStack()


def module_of(node_id: str) -> str:
    return node_id.partition("::")[0]


def directory_of(node_id: str) -> str:
    return module_of(node_id).removeprefix(ROOT).rpartition("/")[0] or "."


def group_of(node_id: str) -> str:
    module = module_of(node_id).rpartition("/")[2]
    return next((name for name in SERVER_GROUPS if module.startswith(f"test_{name}")), directory_of(node_id))


def units_of_work(node_ids: Iterable[str]) -> dict[str, int]:
    """Number the units that a worker takes whole. Each has consecutive modules of one group."""
    units: dict[str, int] = {}
    unit, size, group = 0, 0, None
    for module, cases in groupby(node_ids, module_of):
        if group_of(module) != group or size >= UNIT_CASES:
            unit, size, group = unit + 1, 0, group_of(module)
        for case in cases:
            units[case] = unit
            size += 1
    return units


def shared_in_group(run: Callable[[Path], AbstractContextManager[T]], paths: pytest.TempPathFactory) -> T:
    """Return the server that `run` starts in a new directory. It stops after the group's last test.

    A session fixture would keep an idle server, which still uses CPU time, until the worker exits.
    """
    if run not in _servers:
        _servers[run] = _running.enter_context(run(paths.mktemp(SHARED_DIRECTORY)))
        _running.callback(_servers.pop, run)
    return cast(T, _servers[run])


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item, nextitem: pytest.Item | None) -> Generator[None, None, None]:
    try:
        yield
    finally:
        if nextitem is None or group_of(nextitem.nodeid) != group_of(item.nodeid):
            _running.close()


def pytest_unconfigure() -> None:
    """Stop the servers of an interrupted run."""
    _running.close()


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    ranks = {group: rank for rank, group in enumerate(LONGEST_FIRST)}
    items.sort(key=lambda item: (ranks.get(group := group_of(item.nodeid), len(ranks)), group))


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> object:
    if config.getoption("dist") != "loadscope":
        return None
    # The tests also run in environments without xdist.
    from xdist.scheduler import LoadScopeScheduling  # type: ignore[import-untyped]

    class ByGroup(LoadScopeScheduling):  # type: ignore[misc]
        @cached_property
        def units(self) -> dict[str, int]:
            return units_of_work(self.collection)

        def _split_scope(self, nodeid: str) -> str:
            return str(self.units[nodeid])

    # xdist would start with the group that has the most tests.
    config.option.loadscopereorder = False
    return ByGroup(config, log)
