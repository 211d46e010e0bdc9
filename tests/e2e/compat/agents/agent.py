"""Calls a run-once function for each kind of ending, and prints the outcomes and the executed slots."""

import json
import sys
from typing import Any

import ringfence

# The cluster does not store the large result, so only the intent store can return it.
RESULTS = {"größer": {"id": 9, "notes": [None, 0.25]}, "large": "x" * 200_000}


def main(store: str) -> None:
    executed: list[str] = []
    outcomes: dict[str, Any] = {"key": ringfence.IntentStore(store).key("key only")}
    with ringfence.Client() as client:

        @client.once("app/python/{number}", "deploy", slot="{slot}", store=store)
        def deploy(number: int, slot: str) -> Any:
            executed.append(slot)
            if slot == "failed":
                raise ringfence.Failed("rejected by the target")
            return RESULTS[slot]

        for number, slot in enumerate([*RESULTS, "failed", "crashed"]):
            try:
                outcomes[slot] = deploy(number, slot)
            except (ringfence.Failed, ringfence.OutcomeUnknown, KeyError) as error:
                outcomes[slot] = type(error).__name__
    print(json.dumps({"outcomes": outcomes, "executed": executed}))


if __name__ == "__main__":
    main(sys.argv[1])
