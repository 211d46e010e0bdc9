"""Records which test runs which program."""

from collections.abc import Iterator
from types import ModuleType

import pytest


def runs(*names: str, own_packages: bool = False) -> pytest.MarkDecorator:
    """Declare the programs that a test runs, including those that they import.

    With `own_packages`, the test installs their dependencies, so it type-checks them itself.
    """
    return pytest.mark.runs(*names, own_packages=own_packages)


def declared(module: ModuleType) -> Iterator[tuple[str, bool]]:
    """Yield each program that a module's tests run, with its value of `own_packages`."""
    for name, test in vars(module).items():
        marks = list(getattr(test, "pytestmark", [])) if name.startswith("test_") else []
        cases = [case for mark in marks if mark.name == "parametrize" for case in mark.args[1]]
        for mark in [*marks, *(mark for case in cases for mark in getattr(case, "marks", []))]:
            if mark.name == "runs":
                yield from ((program, mark.kwargs["own_packages"]) for program in mark.args)
