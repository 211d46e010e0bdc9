"""The stream's recent events in memory, which apply even if the database lacks them."""

import threading
from collections import OrderedDict
from typing import TYPE_CHECKING

from .._common.rejection import Json

if TYPE_CHECKING:
    from .._write.attempt import Attempt

_MAX_REVOCATIONS = 65536


def is_revocation(event: Json) -> bool:
    return "withdrawn" in event or bool(event.get("end_fence") and event.get("ended") != "released")


class Revocations:
    def __init__(self) -> None:
        # By the ID of the lease or approval. Entries stay once stored, because a failover can lose the rows.
        self._end_fences: OrderedDict[str, int] = OrderedDict()
        self._policy = 0
        self._lock = threading.Lock()

    def add(self, events: list[Json]) -> None:
        with self._lock:
            for event in events:
                self._policy = event.get("policy", self._policy)
            for event in filter(is_revocation, events):
                self._end_fences[event.get("withdrawn") or event["lease"]] = event.get("end_fence", 0)
            while len(self._end_fences) > _MAX_REVOCATIONS:
                self._end_fences.popitem(last=False)

    def overrule(self, attempt: "Attempt", verdict: Json) -> Json:
        """Return the verdict that the database would have reached with these events."""
        if verdict["verdict"] != "permitted" and not verdict.get("failover"):
            return verdict
        fence, approval = attempt.grant["fence"], attempt.approval or {}
        if (end := self._end_fences.get(attempt.grant["lease"], 0)) > fence:
            return {"verdict": "refused", "error": "stale_fence", "fence": fence, "newer": {"fence": end}}
        if attempt.grant.get("policy", 0) < self._policy and verdict["verdict"] == "permitted":
            return {"verdict": "refused", "error": "grant_expired", "policy": True}
        if verdict.get("needs_approval") and approval.get("approval") in self._end_fences:
            return {"verdict": "refused", "error": "approval_expired"}
        return verdict
