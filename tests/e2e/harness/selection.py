"""A pytest plugin for the `matrix` marker and the `--slice` option."""

import os
from collections.abc import Collection
from typing import Any

import pytest

from .slices import SLICE_CASES, changed_paths, choose_slice


def first_in_ci(first: object, *others: object) -> list[object]:
    """Return parameters of which all but the first are `matrix` cases. A tuple holds several arguments."""
    arguments = (case if isinstance(case, tuple) else (case,) for case in others)
    return [first, *(pytest.param(*each, marks=pytest.mark.matrix) for each in arguments)]


def in_ci(values: Collection[Any], *chosen: Any) -> list[Any]:
    """Return the values of one parameter, with all but the chosen ones marked `matrix`."""
    assert chosen and all(value in values for value in chosen), f"{chosen} is not a part of {values}"
    return [value if value in chosen else pytest.param(value, marks=pytest.mark.matrix) for value in values]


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
