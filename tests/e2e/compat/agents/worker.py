"""Runs the steps of a job without finishing it, and prints their results and the executed steps."""

import json
from contextlib import suppress
from typing import Any

import ringfence

# The history has a digest of each step's arguments, which a later SDK must compute in the same way.
ARGUMENTS = {"plain": 7, "nested": {"z": [1.5, None, True], "a": "größer"}}


def main() -> None:
    executed: list[str] = []
    results = {}

    def echo(step: str, value: Any, unit: str = "kg") -> Any:
        executed.append(step)
        return [value, unit]

    with ringfence.Client() as client:
        assignment = client.assign_job("python", "app/jobs/python", expires_in=3600)
        with suppress(InterruptedError), client.take(assignment) as lease:
            for step, value in ARGUMENTS.items():
                results[step] = lease.step(step, echo, step, value=value, rerunnable=True)
            raise InterruptedError
    print(json.dumps({"results": results, "executed": executed}))


if __name__ == "__main__":
    main()
