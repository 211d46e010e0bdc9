"""The stream's recent events in memory, which apply even if the database lacks them."""

import threading
from collections import OrderedDict
from typing import TYPE_CHECKING

from .._common.rejection import Json
from .freezes import freeze_reason

if TYPE_CHECKING:
    from .._write.attempt import Attempt

_MAX_REVOCATIONS = 65536
# A freeze replaces these errors, which would end the write or send it to an approver.
_DELAYED = ("grant_expired", "approval_required", "approval_expired")


def is_revocation(event: Json) -> bool:
    return "withdrawn" in event or bool(event.get("end_fence") and event.get("ended") != "released")


class Revocations:
    def __init__(self) -> None:
        # By the ID of the lease or approval. Entries stay once stored, because a failover can lose the rows.
        self._end_fences: OrderedDict[str, int] = OrderedDict()
        self._policy = 0
        self._freezes: list[Json] = []
        self._lock = threading.Lock()

    def add(self, events: list[Json]) -> None:
        with self._lock:
            for event in events:
                if "policy" in event:
                    self._policy, self._freezes = event["policy"], event.get("freezes", [])
            for event in filter(is_revocation, events):
                self._end_fences[event.get("withdrawn") or event["lease"]] = event.get("end_fence", 0)
            while len(self._end_fences) > _MAX_REVOCATIONS:
                self._end_fences.popitem(last=False)

    def overrule(self, attempt: "Attempt", verdict: Json) -> Json:
        """Return the verdict that the database would have reached with these events."""
        is_delayed = verdict["verdict"] == "permitted" or verdict.get("error") in _DELAYED
        frozen = freeze_reason(attempt.grant, self._freezes) if is_delayed else None
        if verdict["verdict"] != "permitted" and not (verdict.get("failover") or frozen):
            return verdict
        fence, approval = attempt.grant["fence"], attempt.approval or {}
        if (end := self._end_fences.get(attempt.grant["lease"], 0)) > fence:
            return {"verdict": "refused", "error": "stale_fence", "fence": fence, "newer": {"fence": end}}
        if frozen:
            return {"verdict": "refused", "error": "grant_expired", "frozen": frozen}
        if attempt.grant.get("policy", 0) < self._policy and verdict["verdict"] == "permitted":
            return {"verdict": "refused", "error": "grant_expired", "policy": True}
        if verdict.get("needs_approval") and approval.get("approval") in self._end_fences:
            return {"verdict": "refused", "error": "approval_expired"}
        return verdict
