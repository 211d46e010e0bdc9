"""A pytest plugin that makes xdist's `--dist loadscope` assign whole directories, the longest first.

A directory's package fixtures, such as its cluster and its browser, then start only once.
"""

from pathlib import PurePosixPath
from typing import Any

import pytest

ROOT = "tests/e2e/"
# A directory that starts late and runs long would leave the other workers idle. The rest follow by name.
LONGEST_FIRST = [
    "console",
    "sdk_python",
    "gateway/presets",
    "gateway/collisions",
    "gateway/faults",
    "gateway/tools",
    "conformance",
    "replication",
    "deploy",
    "maintenance",
    "gateway",
    "capacity",
    "docs/guides",
    "sdk_examples",
    "gateway/transparent",
    "gateway/real",
    "gateway/tools/real",
    "gateway/chaos",
    "gateway/chaos/keyless",
    "webhooks",
    "docs",
    "network",
    "confine",
    "guard",
    "sdk_guard",
    "openapi_clients",
]


def directory_of(node_id: str) -> str:
    return str(PurePosixPath(node_id.partition("::")[0].removeprefix(ROOT)).parent)


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    ranks = {directory: rank for rank, directory in enumerate(LONGEST_FIRST)}
    items.sort(key=lambda item: ranks.get(directory_of(item.nodeid), len(ranks)))


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> object:
    if config.getoption("dist") != "loadscope":
        return None
    # The tests also run in environments without xdist.
    from xdist.scheduler import LoadScopeScheduling  # type: ignore[import-untyped]

    class ByDirectory(LoadScopeScheduling):  # type: ignore[misc]
        def _split_scope(self, nodeid: str) -> str:
            return directory_of(nodeid)

    # xdist would start with the directory that has the most tests.
    config.option.loadscopereorder = False
    return ByDirectory(config, log)
