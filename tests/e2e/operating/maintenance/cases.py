"""Parameters of which only the first runs on every commit."""

import pytest

from harness.selection import in_ci


def cases(name: str, *values: object) -> pytest.MarkDecorator:
    return pytest.mark.parametrize(name, in_ci(values, values[0]))
