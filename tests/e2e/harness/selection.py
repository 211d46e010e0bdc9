"""A pytest plugin for the `matrix` marker and the `--slice` option."""

import hashlib
from collections.abc import Collection, Iterable
from typing import Any

import pytest

# About one minute. A case that needs more than a few seconds is marked `long` instead.
SLICE_CASES = 30


def first_in_ci(first: object, *others: object) -> list[object]:
    """Return parameters of which all but the first are `matrix` cases. A tuple holds several arguments."""
    arguments = (case if isinstance(case, tuple) else (case,) for case in others)
    return [first, *(pytest.param(*each, marks=pytest.mark.matrix) for each in arguments)]


def in_ci(values: Collection[Any], *chosen: Any) -> list[Any]:
    """Return the values of one parameter, with all but the chosen ones marked `matrix`."""
    assert chosen and all(value in values for value in chosen), f"{chosen} is not a part of {values}"
    return [value if value in chosen else pytest.param(value, marks=pytest.mark.matrix) for value in values]


def choose_slice(commit: str, cases: Iterable[str]) -> set[str]:
    """Return the cases for a commit. The choice does not depend on their order."""
    ranked = sorted(cases, key=lambda case: hashlib.sha256(f"{commit} {case}".encode()).digest())
    return set(ranked[:SLICE_CASES])


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--slice",
        metavar="COMMIT",
        help=f"do not treat {SLICE_CASES} `matrix` cases as `long`; the commit hash chooses them",
    )


# Runs before `-m` deselects anything.
@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    cases = [
        item for item in items if item.get_closest_marker("matrix") and not item.get_closest_marker("long")
    ]
    commit = config.getoption("slice")
    chosen = choose_slice(commit, (case.nodeid for case in cases)) if commit else set()
    for case in cases:
        if case.nodeid not in chosen:
            case.add_marker(pytest.mark.long)
