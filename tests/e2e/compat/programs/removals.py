"""The previous release's guide programs that use a removed feature, and the upgrade step for each."""

from collections.abc import Sequence
from dataclasses import dataclass

from .runner import Result


@dataclass(frozen=True)
class Removal:
    """`error` is the part of the failure that names the removed call. The changelog must contain `step`."""

    module: str
    test: str
    error: str
    step: str

    def matches(self, result: Result) -> bool:
        return result.test == self.test and result.error is not None and self.error in result.error


# List a program only if it fails at its first call, before any write. Otherwise, fix the product.
REMOVALS: list[Removal] = []


def problems(results: Sequence[Result], removals: Sequence[Removal]) -> list[str]:
    """Return the differences between the results of a module and its removals."""
    found = [
        f"{result.test} failed: {result.error}"
        for result in results
        if result.error is not None and not any(removal.matches(result) for removal in removals)
    ]
    found += [
        f"{removal.test} does not fail with {removal.error!r}; correct its entry in removals.py"
        for removal in removals
        if not any(map(removal.matches, results))
    ]
    return found if results else [*found, "no test has run"]
