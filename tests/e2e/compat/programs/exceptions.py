"""The tests of earlier releases that fail with the current build, and why."""

from collections.abc import Sequence
from dataclasses import dataclass

from .runners import Result


@dataclass(frozen=True)
class ExpectedFailure:
    """`error` is part of the failure's message, so that the entry does not hide another failure."""

    release: str
    suite: str
    test: str
    error: str
    reason: str

    def matches(self, result: Result) -> bool:
        return result.test == self.test and result.error is not None and self.error in result.error


# List a failure only if no correct program is affected: the test depends on a private detail, or expects a
# wrong result. Otherwise, fix the product.
EXCEPTIONS = [
    *(
        ExpectedFailure(
            "0.1.1",
            "example-services",
            f"sdk_guard.test_collide.test_scenarios_without_approval[{example}]",
            "assert ({'safe', 'skipped'}, 'safe') ==",
            "`collide` has new scenarios, which it skips because the release's file does not configure them.",
        )
        for example in ("fastapi", "django", "express")
    ),
    *(
        ExpectedFailure(
            "0.1.7",
            "example-agents",
            f"sdk_examples.test_agents.test_unknown_outcome_stops_the_agent_until_resolved[{agent}_agent.py]",
            "list index out of range",
            "The test runs a command that the release's guide lacks, so it also failed in that release.",
        )
        for agent in ("langgraph", "openai", "pydantic")
    ),
    ExpectedFailure(
        "0.1.8",
        "sdk/python/tests",
        "tests.test_layers.test_every_folder_has_a_layer",
        "dict_keys",
        "It lists the SDK's private folders, and `agents` has new ones. No program imports them.",
    ),
]


def problems(results: Sequence[Result], expected: Sequence[ExpectedFailure]) -> list[str]:
    """Return the differences between a suite's results and its expected failures."""
    found = [
        f"{result.test} failed: {result.error}"
        for result in results
        if result.error is not None and not any(failure.matches(result) for failure in expected)
    ]
    found += [
        f"{failure.test} no longer fails with {failure.error!r}; remove its entry from exceptions.py"
        for failure in expected
        if not any(map(failure.matches, results))
    ]
    if not any(result.error is None for result in results):
        found.append("no test passed")
    return found
