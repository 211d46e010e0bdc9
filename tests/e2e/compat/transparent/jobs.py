"""The jobs that one release leaves, and that a later one must show and continue."""

import json
from typing import Any

import httpx

from harness import wait_until

from ..shop import Write, assert_replays, error_code, summary
from ..state import assert_preserved
from ..workload import HOUR_MS, Json
from .actors import Actors

ARGUMENTS = "sha256:" + "0" * 64
RESULT = json.dumps({"ticket": "größer"})
# The reports about a write to a guarded service, by the name of its step.
FINDINGS = {
    "done": ["done"],
    "unknown": [],
    "rejected": ["rejected"],
    "spent": ["spent"],
    "absent": ["absent"],
    "lost": ["done", "lost"],
}


class Jobs(Actors):
    """`leave` fills a JSON record. `resume` checks it. A job's name is the actor of its latest worker."""

    def leave(self) -> Json:
        self._record |= {"assignments": {}, "sequence": 0}
        self._assign("expired", expires_in_ms=1000)
        self._leave_open()
        self._leave_ended()
        self._leave_guarded()
        self._leave_resumed()
        wait_until("the job has expired", lambda: self._show("expired")["state"] == "expired")
        self._record["jobs"] = {job: self._show(job) for job in self._record["assignments"]}
        return self._save()

    def resume(self) -> None:
        self._restore()
        for job, shown in self._record["jobs"].items():
            assert_preserved(shown, self._show(job), job)
        self._resume_open()
        self._resume_ended()

    def _leave_open(self) -> None:
        self._assign("open")
        self._take("open", 1)
        self._run_step("open", "finished")
        self._run_step("open", "reserve")
        self._take("open", 2)
        self._run_step("open", "release", undoes="reserve")

        write = self._ticket("open", self._begin("open", "interrupted"))
        self._record["interrupted"] = summary(self._execute("open", write))

    def _resume_open(self) -> None:
        self._record["tokens"]["predecessor"] = self._record["tokens"]["open"]
        self._take("open", 3)
        assert self._begin("open", "finished")["result"] == RESULT

        write = self._ticket("open", self._begin("open", "interrupted"))
        assert error_code(self._send("predecessor", write)) == "run_ended"
        assert error_code(self._send("open", write.with_new_key())) == "forbidden"
        assert_replays(self._send("open", write), self._record["interrupted"], write)
        self._report("open", end={"step": "interrupted", "result": RESULT})

        # This step was undone, so it runs again.
        self._run_step("open", "reserve")
        self._actor("open").call("POST", f"{self._path('open')}/finish", {})

    def _leave_ended(self) -> None:
        for job in ("finished", "canceled"):
            self._assign(job)
            self._take(job, 1)
            self._run_step(job, "first")
        self._actor("finished").call("POST", f"{self._path('finished')}/finish", {})
        canceled = self._record["assignments"]["canceled"]
        self._actor("orchestrator").call("POST", f"/v1/runs/{canceled}/end", {"reason": "canceled"})

    def _resume_ended(self) -> None:
        for job in ("finished", "canceled"):
            assert self._show(job)["state"] == job
            assert self._try_take(job, 2).is_client_error
            self._assign(job, redo=True)
            self._take(job, 1)
            assert self._begin(job, "first")["result"] == RESULT

    def _leave_guarded(self) -> None:
        self._assign("guarded")
        self._take("guarded", 1)
        for step, kinds in FINDINGS.items():
            self._begin("guarded", step)
            entry = self._report("guarded", send={"step": step, "target": "POST http://shop.test/a"})["entry"]
            for kind in kinds:
                finding = {"number": entry["number"], "sends": entry["sends"], "kind": kind, "guard": "shop"}
                self._report("guarded", report=[finding | {"status": 201 if kind == "done" else None}])
        outcomes = {entry["outcome"] for entry in self._show("guarded")["history"]}
        assert outcomes == {"done", "not_done", "unknown", "lost"}, outcomes

    def _leave_resumed(self) -> None:
        self._assign("resumed")
        self._take("resumed", 1)
        self._report("resumed", resume={"command": True})
        self._execute("resumed", Write(f"/{self._resource('resumed')}"))

    def _assign(self, job: str, **fields: Any) -> None:
        body = {
            "job": f"{self._prefix}-{job}",
            "strict": True,
            "write_set": [{"scope": self._resource(job), "mode": "exclusive"}],
            "expires_in_ms": HOUR_MS,
        }
        assignment = self._actor("orchestrator").call("POST", "/v1/assignments", body | fields)
        self._record["assignments"][job] = assignment["id"]

    def _try_take(self, job: str, attempt: int) -> httpx.Response:
        body = {"strict": True, "queue_attempt": attempt, "ttl_ms": HOUR_MS}
        return self._actor("orchestrator").send("POST", f"{self._path(job)}/take", body)

    def _take(self, job: str, attempt: int) -> None:
        self._record["tokens"][job] = self._try_take(job, attempt).raise_for_status().json()["token"]

    def _start(self, job: str, **fields: Any) -> None:
        self._assign(job, **fields)
        self._take(job, 1)

    def _end(self, job: str, verb: str) -> None:
        self._actor(job).call("POST", f"{self._path(job)}/{verb}", {})

    def _fail(self, job: str) -> None:
        worker = self._show(job)["attempts"][-1]["run"]
        self._actor(job).call("POST", f"/v1/runs/{worker}/end", {"reason": "failed"})

    def _run_step(self, job: str, step: str, undoes: str | None = None) -> None:
        self._execute(job, self._ticket(job, self._begin(job, step, undoes)))
        self._report(job, end={"step": step, "result": RESULT})

    def _begin(self, job: str, step: str, undoes: str | None = None) -> Any:
        return self._report(job, begin={"step": step, "arguments": ARGUMENTS, "undoes": undoes})

    def _report(self, job: str, **event: Any) -> Any:
        self._record["sequence"] += 1
        body = {"sequence": self._record["sequence"], "event": event}
        return self._actor(job).call("POST", f"{self._path(job)}/history", body)

    def _show(self, job: str) -> Any:
        return self._actor("orchestrator").call("GET", self._path(job))

    def _listed(self, state: str) -> Json:
        jobs, prefix = self._actor("orchestrator").items("/v1/assignments", state=state), f"{self._prefix}-"
        return {each["job"].removeprefix(prefix): each for each in jobs if each["job"].startswith(prefix)}

    def _path(self, job: str) -> str:
        return f"/v1/assignments/{self._record['assignments'][job]}"

    def _resource(self, job: str) -> str:
        return f"docs/tickets/{self._prefix}-{job}"

    def _ticket(self, job: str, begun: Json) -> Write:
        return Write(f"/{self._resource(job)}", key=begun["entry"]["key"])
