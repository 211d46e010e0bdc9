"""The SDKs that run the scenarios, and every difference between them that a scenario can see."""

import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import pytest

from harness import Binaries

DRIVERS = Path(__file__).parent / "drivers"


@dataclass(frozen=True)
class Sdk:
    command: Callable[[Binaries], list[str | Path]]
    lacks: tuple[str, ...] = ()
    """The mistakes that the SDK's types rule out, and run-once functions."""


SDKS = {
    "python": Sdk(lambda _: [sys.executable, DRIVERS / "python.py"]),
    "typescript": Sdk(lambda _: ["node", DRIVERS / "typescript.mjs"]),
    "rust": Sdk(
        lambda binaries: [binaries.example("job-driver")],
        # A write needs a `JobWrite`, which only a step or `resume` gives out. That value has the write's key,
        # so no request is matched to an earlier one by its content, or brings a key of its own.
        # `take_job` has no form without a client for lookups.
        lacks=("once", "unnamed write", "resumed keys", "take without a client"),
    ),
}


def needs(*features: str) -> pytest.MarkDecorator:
    """Run a scenario only with the SDKs that have these features."""
    names = [name for name, sdk in SDKS.items() if set(sdk.lacks).isdisjoint(features)]
    return pytest.mark.parametrize("sdk", names)
