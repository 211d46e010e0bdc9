"""Stands in for a language model. It knows only its job's tasks and the results in its conversation."""

import json
from collections import Counter
from dataclasses import dataclass
from random import Random
from typing import Any

from .plan import DELIVERY_UNITS, DISCOUNT_CENTS, FIRST_BUSY, SALE, Plan, Task

READ, LIST = READS = "get_product", "list_products"
SAVED, MISSING = "Saved", "There is no such product."
FINAL_OR_PENDING = ("succeeded", "denied", "Error 410", "awaits a person's approval")
MAX_REPLIES = 25
MAX_FAILURES = 2


@dataclass(frozen=True)
class Call:
    tool: str
    arguments: dict[str, Any]


class Model:
    """One conversation. Each attempt has a new one."""

    def __init__(self, plan: Plan, random: Random) -> None:
        self._plan, self._random = plan, random
        self._open = {task.reference: task for task in plan.tasks}
        self._products: dict[int, Any] = {}
        """The last read of each product, which is `None` if the product does not exist."""
        self._has_listed = False
        self._unknown: Call | None = None
        self._awaited: list[Call] = []
        self._has_learned_label_limit = random.random() < 0.5
        self._failures: Counter[str] = Counter()
        self._replies = 0

    def reply(self) -> list[Call]:
        """Return the next calls. If there are none, the model has ended."""
        self._replies += 1
        if self._replies > MAX_REPLIES:
            raise RuntimeError("the conversation is too long")
        if unknown := self._unknown:
            self._unknown = None
            return [unknown]

        if reads := self._reads():
            return reads
        calls = [
            call for call in map(self._decide, self._open.values()) if call and call not in self._awaited
        ]
        return calls[: self._random.choice((1, len(calls)))]

    def _reads(self) -> list[Call]:
        """Busy products come from a list, and are read directly only after a conflict."""
        needed = {each for task in self._open.values() if task.tool != "create" for each in task.products}
        unread = sorted(needed - self._products.keys())
        listed = [each for each in unread if each >= FIRST_BUSY and not self._has_listed]
        direct = [Call(READ, {"id": each}) for each in unread if each not in listed]
        return [*direct, Call(LIST, {"first": listed[0]})] if listed else direct

    def _decide(self, task: Task) -> Call | None:
        if task.tool == "create":
            return Call(
                "create", {"reference": task.reference, "label": f"new {self._random.randrange(999)}"}
            )

        if task.tool == "deliver":
            stocks = {str(each): self._products[each]["stock"] + DELIVERY_UNITS for each in task.products}
            return Call("deliver", {"reference": task.reference, "stocks": stocks})

        product = self._products[task.product]
        if task.is_needless(product and product["label"]):
            return None
        values: dict[str, dict[str, Any]] = {
            "discount": {"cents": product["cents"] - DISCOUNT_CENTS},
            "reprice": {"cents": product["cents"] - DISCOUNT_CENTS},
            "restock": {"stock": product["stock"] + DELIVERY_UNITS},
            "label": {"label": SALE if self._has_learned_label_limit else "on sale while stocks last"},
        }
        return Call(task.tool, {"reference": task.reference, "id": task.product, **values.get(task.tool, {})})

    def hear(self, call: Call, result: str) -> None:
        if result.startswith("Not sent."):
            self._hear_list(result)
        elif call.tool not in READS:
            self._hear_write(call, result)
        elif result == MISSING:
            self._products[call.arguments["id"]] = None
        elif result.startswith("{"):
            self._products[call.arguments["id"]] = json.loads(result)
        elif result.startswith("["):
            self._products |= {each["id"]: each for each in json.loads(result)}
            self._has_listed = True
        else:
            # If the model ended here, no call would show the job that its work is not done.
            self._failures[READ] += 1
            if self._failures[READ] > MAX_FAILURES:
                raise RuntimeError("the shop is unreachable")

    def _hear_write(self, call: Call, result: str) -> None:
        reference = call.arguments["reference"]
        if "may have taken effect" in result:
            self._unknown = call
        elif result.startswith(SAVED) or any(each in result for each in FINAL_OR_PENDING):
            self._open.pop(reference, None)
        elif "Error 422" in result:
            self._has_learned_label_limit = True
        elif any(each in result for each in ("status 412", "status 428", "Error 404")):
            for product in call.arguments.get("stocks") or [call.arguments.get("id", 0)]:
                self._products.pop(int(product), None)
            self._give_up_if_lazy(reference)
        else:
            # The model leaves an outage to the next attempt.
            self._failures[reference] += 1
            if self._failures[reference] >= MAX_FAILURES:
                self._open.pop(reference, None)

    def _hear_list(self, result: str) -> None:
        """Learn of earlier calls, each of which is on a line below the sentence that gives its state."""
        heading = ""
        for line in result.splitlines():
            if not line.startswith(("- ", "* ")):
                heading = line
                continue

            tool, _, rest = line[2:].partition(" ")
            call = Call(tool, json.JSONDecoder().raw_decode(rest)[0])
            reference = call.arguments["reference"]
            if "may have taken effect" in heading or "is unknown" in heading:
                self._unknown = call
            elif "already made" in heading or "denied" in heading or "status 410" in heading:
                self._open.pop(reference, None)
            elif "status 422" in heading:
                self._has_learned_label_limit = True
            elif "await a person's approval" in heading:
                self._awaited += [call] * self._random.randint(0, 1)
            else:
                self._give_up_if_lazy(reference)

    def _give_up_if_lazy(self, reference: str) -> None:
        if self._plan.is_lazy:
            self._open.pop(reference, None)
