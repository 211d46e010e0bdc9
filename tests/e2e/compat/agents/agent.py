"""Calls a run-once function for each kind of ending, and prints the outcomes and the executed slots.

With a `store`, this program has written the intent stores of the fixtures.
"""

import json
from typing import Any

import ringfence

RESULTS = {"größer": {"id": 9, "notes": [None, 0.25]}, "large": "x" * 200_000}


def main() -> None:
    executed: list[str] = []
    outcomes: dict[str, Any] = {}
    with ringfence.Client() as client:

        @client.once("app/python/{number}", "deploy", slot="{slot}")
        def deploy(number: int, slot: str) -> Any:
            executed.append(slot)
            if slot == "failed":
                raise ringfence.Failed("rejected by the target")
            return RESULTS[slot]

        for number, slot in enumerate([*RESULTS, "failed", "crashed"]):
            try:
                outcomes[slot] = deploy(number, slot)
            except (ringfence.Error, KeyError) as error:
                outcomes[slot] = type(error).__name__
    print(json.dumps({"outcomes": outcomes, "executed": executed}))


if __name__ == "__main__":
    main()
