"""The SDKs that run the scenarios, and every difference between them that a scenario can see."""

import sys
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from harness import Binaries

DRIVERS = Path(__file__).parent / "drivers"


@dataclass(frozen=True)
class Sdk:
    command: Callable[[Binaries], list[str | Path]]
    codes: dict[str, str] = field(default_factory=dict)
    """The released codes of `StepError`, for the mistakes on which they differ."""
    lacks: tuple[str, ...] = ()
    """The features that the SDK does not have, and the mistakes that its types rule out."""


MISTAKES = ("nested step", "unnamed write", "second write", "own key", "result")
SDKS = {
    "python": Sdk(
        lambda _: [sys.executable, DRIVERS / "python.py"], codes=dict.fromkeys(MISTAKES, "invalid_step")
    ),
    "typescript": Sdk(
        lambda _: ["node", DRIVERS / "typescript.mjs"],
        codes={
            "nested step": "invalid_transition",
            "unnamed write": "forbidden",
            "second write": "forbidden",
            "own key": "forbidden",
            "result": "invalid_field",
        },
        # A resumed write whose key has another request's success gets the 422 response instead.
        lacks=("AlreadyWritten after resume",),
    ),
    "rust": Sdk(
        lambda binaries: [binaries.example("job-driver")],
        lacks=(
            "assign",
            "once",
            "nested step",
            "unnamed write",
            "deferred begin",
            "reads",
            "resumed keys",
            "resumed responses",
            "env",
            "only_this_id",
            # `JobError::Unconfirmed` stands for `WriteRejected`, `OutcomeUnknown` and `Forbidden`. It has
            # no response, advice is only logged, and a mistake that the SDK itself finds has no code.
            "error details",
        ),
    ),
}


def needs(*features: str) -> pytest.MarkDecorator:
    """Run a scenario only with the SDKs that have these features."""
    names = [name for name, sdk in SDKS.items() if set(sdk.lacks).isdisjoint(features)]
    return pytest.mark.parametrize("sdk", names)
