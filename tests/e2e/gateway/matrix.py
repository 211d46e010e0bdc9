"""The choice of the cases of a matrix that CI always runs."""

from collections.abc import Collection
from typing import Any

import pytest


def in_ci(values: Collection[Any], *chosen: Any) -> list[Any]:
    """Return the values of one parameter, with all but the chosen ones marked `matrix`."""
    assert chosen and all(value in values for value in chosen), f"{chosen} is not a part of {values}"
    return [value if value in chosen else pytest.param(value, marks=pytest.mark.matrix) for value in values]
