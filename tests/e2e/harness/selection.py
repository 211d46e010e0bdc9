"""A pytest plugin for the markers `matrix` and `matrix_except`, and the `--shard` option."""

import re
from collections.abc import Callable, Collection
from fnmatch import fnmatchcase
from typing import Any

import pytest

from .scheduling import module_of

# The functions whose `matrix_except` leaves no case, for example after a parameter was renamed.
UNMATCHED = pytest.StashKey[set[str]]()


def first_in_ci(first: object, *others: object) -> list[object]:
    """Return parameters of which all but the first are `matrix` cases. A tuple holds several arguments."""
    arguments = (case if isinstance(case, tuple) else (case,) for case in others)
    return [first, *(pytest.param(*each, marks=pytest.mark.matrix) for each in arguments)]


def in_ci(values: Collection[Any], *chosen: Any) -> list[Any]:
    """Return the values of one parameter, with all but the chosen ones marked `matrix`."""
    assert chosen and all(value in values for value in chosen), f"{chosen} is not a part of {values}"
    return [value if value in chosen else pytest.param(value, marks=pytest.mark.matrix) for value in values]


def always_runs(item: pytest.Item) -> bool:
    return not any(item.get_closest_marker(name) for name in ("matrix", "long", "skip", "xfail"))


def _apply_matrix_except(items: list[pytest.Item]) -> set[str]:
    """Mark the cases that match no pattern. Return the functions that keep no case."""
    marked, kept = set(), set()
    for item in items:
        if not (marker := item.get_closest_marker("matrix_except")):
            continue

        function, _, parameters = item.nodeid.removesuffix("]").partition("[")
        marked.add(function)
        if not any(fnmatchcase(parameters, pattern) for pattern in marker.args):
            item.add_marker(pytest.mark.matrix)
        if always_runs(item):
            kept.add(function)
    return marked - kept


def keep_only(
    config: pytest.Config, items: list[pytest.Item], is_kept: Callable[[pytest.Item], bool]
) -> None:
    config.hook.pytest_deselected(items=[item for item in items if not is_kept(item)])
    items[:] = filter(is_kept, items)


def _keep_shard(config: pytest.Config, items: list[pytest.Item], shard: str) -> None:
    numbers = re.fullmatch(r"([0-9]+)/([0-9]+)", shard)
    if not numbers or not 1 <= int(numbers[1]) <= int(numbers[2]):
        raise pytest.UsageError(
            f"--shard is {shard}; give a number from 1 and the count of shards, as in 2/6"
        )

    modules = sorted({module_of(item.nodeid) for item in items})
    kept = set(modules[int(numbers[1]) - 1 :: int(numbers[2])])
    keep_only(config, items, lambda item: module_of(item.nodeid) in kept)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--shard", metavar="K/N", help="divide the modules among N runs, and run those of run K")


# Runs before `-m` deselects anything.
@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    config.stash[UNMATCHED] = _apply_matrix_except(items)
    if shard := config.getoption("shard"):
        _keep_shard(config, items, shard)
