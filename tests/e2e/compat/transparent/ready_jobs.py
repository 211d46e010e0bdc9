"""The jobs and operations that one release leaves with the parts that need level 14."""

from typing import Any

from harness import wait_until

from ..shop import Write, assert_replays, summary
from ..state import assert_preserved
from ..workload import HOUR_MS, Json
from .jobs import StrictJobs

IDLE_ATTEMPTS = 3
POSITION = "1a2c6f0e4d87be01c53f.00000000002f1"


class ReadyJobs(StrictJobs):
    """All jobs are paused or finished, so they can move to the archive before `resume`."""

    def leave(self) -> Json:
        self._record |= {"assignments": {}, "sequence": 0}
        rule = {"approval": "per_operation", "approve_within_ms": HOUR_MS}
        self._add_rules(
            *(rule | {"scope": self._resource(job)} for job in ("ready", "waiting", "withdrawn")),
            rule | {"scope": self._resource("unapproved"), "approve_within_ms": 1000},
        )

        self._leave_unapproved()
        for job in ("ready", "waiting"):
            self._end_with(job, "pause", approvals=[self._request_approval(job)["approval"]])
        self._approve(self._operation_of("ready"))
        self._request_approval("withdrawn")
        self._end_with("withdrawn", "finish", withdraw=True)
        self._leave_idle()
        self._record["positioned"] = summary(self._execute("writer", self._positioned_write()))

        wait_until(
            "the approval has expired", lambda: self._operation_of("unapproved")["state"] == "canceled"
        )
        jobs = self._record["jobs"] = {job: self._show(job) for job in self._record["assignments"]}
        assert jobs["ready"]["is_ready"] and jobs["idle"]["idle_attempts"] >= IDLE_ATTEMPTS, jobs
        return self._save()

    def resume(self) -> None:
        self._restore()
        for job, shown in self._record["jobs"].items():
            assert_preserved(shown, self._show(job), job)

        assert not self._show("waiting").get("is_ready")
        self._approve(self._operation_of("waiting"))
        for job in ("ready", "waiting"):
            self._continue(job)

        write = self._positioned_write()
        assert_replays(self._send("writer", write), self._record["positioned"], write)

    def _leave_unapproved(self) -> None:
        body = {"resource": self._resource("unapproved"), "action": "ship", "command": {}}
        self._record["operations"]["unapproved"] = self._actor("writer").call("POST", "/v1/operations", body)[
            "id"
        ]

    def _leave_idle(self) -> None:
        self._start("idle")
        self._run_step("idle", "first")
        for attempt in range(IDLE_ATTEMPTS + 1):
            self._take("idle", attempt + 2)
        self._end("idle", "pause")

    def _request_approval(self, job: str) -> Any:
        self._start(job, allow=[self._resource(job), f"{self._resource(job)}/**"])
        key = self._begin(job, "refund")["entry"]["key"]
        entry = self._report(job, send={"step": "refund", "target": "POST http://shop.test/a"})["entry"]
        finding = {"number": entry["number"], "sends": entry["sends"], "kind": "rejected", "status": 409}
        self._report(job, report=[finding])

        operation = self._claim(job, key)
        assert operation["state"] == "awaiting_approval", operation
        self._record["operations"][job] = operation["id"]
        self._report(job, end={"step": "refund"})
        return operation

    def _continue(self, job: str) -> None:
        assert self._show(job)["is_ready"]
        continued = self._actor("orchestrator").call("POST", f"{self._path(job)}/continue", {})
        self._record["assignments"][job] = continued["id"]
        self._take(job, 1)

        # The job has kept its `allow` list.
        lease = {"write_set": [{"scope": self._resource("other"), "mode": "exclusive"}]}
        assert self._actor(job).send("POST", "/v1/leases", lease).json()["error"] == "outside_allowance"

        claimed = self._claim(job, self._begin(job, "refund")["entry"]["key"])
        assert (claimed["id"], claimed["state"]) == (self._record["operations"][job], "running"), claimed

    def _claim(self, job: str, key: str) -> Any:
        body = {
            "resource": self._resource(job),
            "action": "refund",
            "command": {"cents": 20000},
            "further_actions": ["large_refund"],
            "covers": [f"{self._resource(job)}/**"],
            "read_positions": POSITION,
        }
        return self._actor(job).call("POST", "/v1/operations", body, key)

    def _operation_of(self, job: str) -> Any:
        return self._operation(self._record["operations"][job])

    def _end_with(self, job: str, verb: str, **body: Any) -> None:
        self._actor(job).call("POST", f"{self._path(job)}/{verb}", body)

    def _positioned_write(self) -> Write:
        headers = {"Content-Type": "application/json", "Ringfence-Read-Position": POSITION}
        return Write(f"/guarded/orders/{self._prefix}", headers=headers, method="PUT", key=self._prefix)
