"""The paused and stuck jobs that one release leaves, with the parts of a history that need level 12."""

from typing import Any

from harness import wait_until

from ..shop import Write, assert_replays, error_code, summary
from ..state import assert_preserved
from ..workload import Json
from .jobs import ARGUMENTS, RESULT, Jobs

PAUSED = {"paused", "continued", "resolved", "drafted", "agent"}
# The cause for which each stuck job needs a person.
STUCK = {"abandoned": "expired", "repeated": "repeated_name"}
ROUTE = {
    "headers": [["x-tenant", "eu"]],
    "query": ["region=west"],
    "withheld": [["authorization", "0123abcd"]],
}
TOOL = {"name": "file_ticket", "conversation": "triage", "reply": "reply-1", "arguments": RESULT}
# In the archive, a job with this result takes more than one record.
LARGE_RESULT = f'"{"x" * 10_000}"'


class WaitingJobs(Jobs):
    """All jobs but `repeated` have ended, so they can move to the archive before `resume`."""

    def leave(self) -> Json:
        self._record |= {"assignments": {}, "sequence": 0}
        self._leave_stuck()
        self._leave_ended()
        self._leave_paused()
        self._leave_draft()
        self._leave_agent()
        wait_until("the job has expired", lambda: self._show("abandoned")["state"] == "expired")
        self._record["jobs"] = {job: self._show(job) for job in self._record["assignments"]}
        return self._save()

    def resume(self) -> None:
        self._restore()
        for job, shown in self._record["jobs"].items():
            assert_preserved(shown, self._show(job), job)
        assert self._listed("paused").keys() == PAUSED
        assert {job: shown["attention"]["cause"] for job, shown in self._listed("stuck").items()} == STUCK

        self._resume_ended()
        self._resume_stuck()
        self._resume_paused()
        self._resume_draft()
        self._resume_agent()
        assert self._listed("paused") == self._listed("stuck") == {}

    def _leave_stuck(self) -> None:
        self._start("abandoned", expires_in_ms=3000)
        self._run_step("abandoned", "first")
        self._fail("abandoned")

        self._start("repeated")
        self._run_step("repeated", "first")
        self._report("repeated", repeat="first")
        self._fail("repeated")

    def _resume_stuck(self) -> None:
        self._resolve("repeated", "first", outcome="done")
        for job in STUCK:
            self._start(job)
            assert self._begin(job, "first")["result"] == RESULT
            self._end(job, "finish")

    def _leave_paused(self) -> None:
        self._start("paused")
        self._begin("paused", "routed")
        send = {"step": "routed", "target": "POST http://shop.test/a", "route": ROUTE}
        entry = self._report("paused", send=send)["entry"]
        finding = {"number": entry["number"], "sends": entry["sends"], "kind": "done", "status": 201}
        self._report("paused", end={"step": "routed", "result": LARGE_RESULT, "finding": finding})
        self._end("paused", "pause")

        self._record["continued_ids"] = []
        for step in ("first", "second"):
            self._start("continued")
            self._record["continued_ids"].append(self._record["assignments"]["continued"])
            self._run_step("continued", step)
            self._end("continued", "pause")

        self._start("resolved")
        self._run_step("resolved", "skipped")
        self._run_step("resolved", "redone")
        self._end("resolved", "pause")
        self._resolve("resolved", "skipped", outcome="done", result="7")
        self._resolve("resolved", "redone", outcome="again")

    def _resume_paused(self) -> None:
        assert self._try_take("paused", 2).is_client_error
        self._start("paused")
        begun = self._begin("paused", "routed")
        assert (begun["result"], begun["entry"]["route"]) == (LARGE_RESULT, ROUTE)
        self._end("paused", "finish")

        self._start("continued")
        assert [self._begin("continued", step)["result"] for step in ("first", "second")] == [RESULT] * 2
        self._run_step("continued", "third")
        self._end("continued", "finish")

        self._start("resolved")
        assert self._begin("resolved", "skipped")["result"] == "7"
        self._run_step("resolved", "redone")
        self._end("resolved", "finish")

    def _leave_draft(self) -> None:
        self._start("drafted")
        self._draft()
        self._end("drafted", "pause")
        self._execute("rival", self._put_page())

    def _resume_draft(self) -> None:
        # The pin of the replayed draft still rejects the write, although the job has read the page again.
        self._start("drafted")
        assert self._begin_draft()["result"] == RESULT
        self._read_page()
        assert error_code(self._send("drafted", self._begin_save())) == "stale_version"
        assert self._report("drafted", end={"step": "save"})["reset"] == ["draft"]

        self._take("drafted", 2)
        self._draft()
        self._execute("drafted", self._begin_save())

    def _leave_agent(self) -> None:
        self._record["adopted"] = summary(self._execute("agent", self._begin_tool_call()))
        self._report("agent", end={"step": "call"})
        self._end("agent", "pause")

    def _resume_agent(self) -> None:
        write = self._begin_tool_call()
        assert_replays(self._send("agent", write), self._record["adopted"], write)

    def _begin_tool_call(self) -> Write:
        """Return the call's write, with a new key of its own that the step has to adopt."""
        self._start("agent")
        self._report("agent", adopt={})
        window = [self._report("agent", mark={})["mark"] for _ in range(2)]
        call = {"step": "call", "arguments": ARGUMENTS, "tool": TOOL, "reads": [window], "unguarded": True}
        self._report("agent", begin=call)
        return Write(f"/{self._resource('agent')}")

    def _draft(self) -> None:
        assert self._begin_draft()["result"] is None
        self._read_page()
        self._report("drafted", end={"step": "draft", "result": RESULT})

    def _begin_draft(self) -> Any:
        return self._report("drafted", begin={"step": "draft", "arguments": ARGUMENTS, "rerunnable": True})

    def _begin_save(self) -> Write:
        return self._put_page(key=self._begin("drafted", "save")["entry"]["key"])

    def _read_page(self) -> None:
        self._gateway.request(self._actor("drafted"), "GET", self._put_page().path).raise_for_status()

    def _put_page(self, **fields: Any) -> Write:
        return Write(f"/{self._resource('drafted')}", method="PUT", **fields)

    def _resource(self, job: str) -> str:
        return f"docs/pages/{self._prefix}-{job}" if job == "drafted" else super()._resource(job)

    def _resolve(self, job: str, step: str, **decision: str) -> None:
        body = {"step": step, "evidence": "ticket 4711", **decision}
        self._actor("approver").call("POST", f"{self._path(job)}/resolve", body)
