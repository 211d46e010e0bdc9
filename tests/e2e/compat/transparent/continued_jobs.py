"""The jobs that one release leaves with the parts that need level 13."""

from typing import Any

import jwt

from ..shop import Write, error_code
from ..state import assert_preserved
from ..workload import HOUR_MS, Json
from .jobs import RESULT, StrictJobs

# A job lists this many attempts.
LISTED_ATTEMPTS = 20
BUDGET = 3


class ContinuedJobs(StrictJobs):
    """All jobs but `optimistic` are paused, so they can move to the archive before `resume`."""

    def leave(self) -> Json:
        self._record |= {"assignments": {}, "sequence": 0}
        self._add_rules(
            {"scope": self._resource("budgeted"), "approval_after": BUDGET},
            {"scope": self._resource("approved"), "approval": "per_operation", "approve_within_ms": HOUR_MS},
        )
        self._leave_budget()
        self._leave_early_writer()
        self._leave_unfinished_step()
        self._leave_approval()
        self._leave_private_scopes()
        self._record["jobs"] = {job: self._show(job) for job in self._record["assignments"]}
        return self._save()

    def resume(self) -> None:
        self._restore()
        for job, shown in self._record["jobs"].items():
            assert_preserved(shown, self._show(job), job)
        self._resume_budget()
        self._resume_early_writer()
        self._resume_unfinished_step()
        self._resume_approval()
        self._resume_private_scopes()

    def _leave_budget(self) -> None:
        for number in range(BUDGET - 1):
            self._start("budgeted")
            self._record.setdefault("first_id", self._record["assignments"]["budgeted"])
            self._run_step("budgeted", f"write-{number}")
            self._end("budgeted", "pause")

    def _resume_budget(self) -> None:
        self._start("budgeted")
        self._run_step("budgeted", "last")
        excess = self._ticket("budgeted", self._begin("budgeted", "excess"))
        assert error_code(self._send("budgeted", excess)) == "approval_pending"

        path = f"/v1/runs/{self._record['first_id']}/revoke"
        self._actor("orchestrator").call("POST", path, {"reason": "not needed"})
        assert self._show("budgeted")["state"] == "canceled"

    def _leave_early_writer(self) -> None:
        self._start("retried")
        self._run_step("retried", "first")
        self._record["early_writer"] = self._show("retried")["attempts"][0]["run"]
        for attempt in range(LISTED_ATTEMPTS):
            self._take("retried", attempt + 2)
        self._end("retried", "pause")

    def _resume_early_writer(self) -> None:
        self._start("retried")
        assert self._show("retried")["earlier_runs"] == [self._record["early_writer"]]
        self._end("retried", "finish")

    def _leave_unfinished_step(self) -> None:
        self._start("unfinished")
        self._begin("unfinished", "slow")
        self._report("unfinished", repeat="slow")
        self._take("unfinished", 2)
        self._end("unfinished", "pause")

    def _resume_unfinished_step(self) -> None:
        self._start("unfinished")
        refused = self._actor("unfinished").send("POST", f"{self._path('unfinished')}/finish", {})
        assert refused.is_client_error and "slow" in refused.json()["detail"], refused.text
        self._run_step("unfinished", "slow")
        self._end("unfinished", "finish")

    def _leave_approval(self) -> None:
        self._start("approved")
        key = self._begin("approved", "ship")["entry"]["key"]
        self._report("approved", report=[self._announce("rejected", 409)])
        operation = self._claim(key)
        assert operation["state"] == "awaiting_approval", operation
        self._record["operations"]["approved"] = operation["id"]
        self._report("approved", end={"step": "ship"})
        self._end("approved", "pause")

    def _resume_approval(self) -> None:
        operation = self._record["operations"]["approved"]
        self._approve(self._operation(operation))
        self._start("approved")
        claimed = self._claim(self._begin("approved", "ship")["entry"]["key"])
        assert (claimed["id"], claimed["state"]) == (operation, "running"), claimed

        self._report(
            "approved", end={"step": "ship", "result": RESULT, "finding": self._announce("done", 201)}
        )
        assert self._operation(operation)["state"] == "succeeded"
        self._end("approved", "finish")

    def _announce(self, kind: str, status: int) -> Json:
        """Report a write to a guard, and return the finding for its response."""
        entry = self._report("approved", send={"step": "ship", "target": "POST http://shop.test/a"})["entry"]
        return {"number": entry["number"], "sends": entry["sends"], "kind": kind, "status": status}

    def _claim(self, key: str) -> Any:
        body = {"resource": self._resource("approved"), "action": "ship", "command": {"order": 7}}
        return self._actor("approved").call("POST", "/v1/operations", body, key)

    def _leave_private_scopes(self) -> None:
        scopes = {job: self._start_optimistic(job) for job in ("optimistic", "released")}
        self._end("released", "pause")
        self._record["private_scope"] = scopes["optimistic"]

    def _resume_private_scopes(self) -> None:
        own = self._record["private_scope"]
        assert own not in {self._start_optimistic(job) for job in ("new", "released")}
        assert self._take_private_scope("optimistic", 2) == own
        self._run_step("optimistic", "create")

    def _start_optimistic(self, job: str) -> str:
        self._assign(job, write_set=[{"scope": f"{self._resource('collection')}/**", "mode": "optimistic"}])
        return self._take_private_scope(job, 1)

    def _take_private_scope(self, job: str, attempt: int) -> str:
        taken = self._try_take(job, attempt).raise_for_status().json()
        self._record["tokens"][job] = taken["token"]
        claims = jwt.decode(taken["leases"][0]["grant"], options={"verify_signature": False})
        [scope] = (entry["s"] for entry in claims["scopes"] if entry["m"] == "x")
        return str(scope)

    def _ticket(self, job: str, begun: Json) -> Write:
        return super()._ticket("collection" if job == "optimistic" else job, begun)
