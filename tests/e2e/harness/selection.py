"""A pytest plugin for the markers `matrix` and `matrix_except`, and the `--slice` option."""

import os
from collections.abc import Collection
from fnmatch import fnmatchcase
from typing import Any

import pytest

from .slices import SLICE_CASES, changed_paths, choose_slice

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


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--slice",
        metavar="COMMIT",
        help=f"do not treat {SLICE_CASES} `matrix` cases as `long`; the commit's hash and its changes "
        "since RINGFENCE_SLICE_BASE choose them",
    )


# Runs before `-m` deselects anything.
@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    config.stash[UNMATCHED] = _apply_matrix_except(items)

    cases = [
        item for item in items if item.get_closest_marker("matrix") and not item.get_closest_marker("long")
    ]
    chosen: set[str] = set()
    if commit := config.getoption("slice"):
        changed = changed_paths(config.rootpath, commit, os.environ.get("RINGFENCE_SLICE_BASE"))
        chosen = choose_slice(commit, changed, (case.nodeid for case in cases))

    for case in cases:
        if case.nodeid not in chosen:
            case.add_marker(pytest.mark.long)
