"""The jobs that one release leaves with the parts that need level 18: `max_attempts` and `pool_count`."""

from typing import Any

from ..state import assert_preserved
from ..workload import HOUR_MS, Json, lease_request
from .jobs import RESULT, Jobs

MAX_ATTEMPTS = 2


class StoppedJobs(Jobs):
    """`written` and `unwritten` have stopped, and `failing` has one attempt left.

    Only `unwritten` has ended, so only that can move to the archive.
    """

    def leave(self) -> Json:
        self._record |= {"assignments": {}, "sequence": 0}
        self._add_rules({"scope": self._resource("unlimited"), "require": ["max_attempts"]})

        self._leave_written()
        self._assign("unwritten", max_attempts=MAX_ATTEMPTS)
        self._fail_attempts("unwritten", MAX_ATTEMPTS)

        # The first attempt has made progress, so only the second counts.
        self._start("failing", max_attempts=MAX_ATTEMPTS)
        self._run_step("failing", "first")
        self._fail("failing")
        self._fail_attempts("failing", MAX_ATTEMPTS - 1)

        self._record["jobs"] = {job: self._show(job) for job in self._record["assignments"]}
        assert self._stopped() == {"written": "reserved", "unwritten": "expired"}
        return self._save()

    def resume(self) -> None:
        self._restore()
        for job, shown in self._record["jobs"].items():
            assert_preserved(shown, self._show(job), job)
        assert self._stopped() == {"written": "reserved", "unwritten": "expired"}

        body = {"job": self._prefix, "strict": True, "write_set": self._entries("unlimited")}
        unlimited = self._actor("orchestrator").send("POST", "/v1/assignments", body)
        assert unlimited.is_client_error and "max_attempts" in unlimited.text, unlimited.text

        # A replayed step is not progress.
        self._take_next("failing")
        assert self._begin("failing", "first")["result"] == RESULT
        self._fail("failing")
        assert self._stopped().keys() == self._record["jobs"].keys()

        self._assert_members_are_reserved()
        for job in self._record["jobs"]:
            refused = self._try_take(job, 9)
            assert refused.is_client_error and refused.json()["field"] == "paused", refused.text
            continued = self._actor("orchestrator").call("POST", f"{self._path(job)}/continue", {})
            self._record["assignments"][job] = continued["id"]
            self._fail_attempts(job, MAX_ATTEMPTS - 1)
        assert self._stopped() == {}
        self._resume_written()

        # The job has kept its limit in the archive.
        self._fail_attempts("unwritten", 1)
        assert self._stopped() == {"unwritten": "expired"}

    def _leave_written(self) -> None:
        """The job gets the last two members. The first is then free, and a new choice would prefer it."""
        other = self._actor("rival").acquire(self._resource("member-0"), ttl_ms=HOUR_MS)
        pool = self._entries("member-0", "member-1", "member-2")
        self._start("written", max_attempts=MAX_ATTEMPTS, pool=pool, pool_count=2)
        self._actor("rival").call("DELETE", f"/v1/leases/{other['id']}")

        self._run_step("written", "first")
        self._fail("written")
        self._fail_attempts("written", MAX_ATTEMPTS)

    def _assert_members_are_reserved(self) -> None:
        for name in ("written", "member-1", "member-2"):
            response = self._actor("rival").send("POST", "/v1/leases", lease_request(self._resource(name)))
            assert response.json().get("error") == "write_set_conflict", response.text

    def _resume_written(self) -> None:
        # A pause frees the members, so the next attempt has to get the same ones again.
        self._take_next("written")
        self._end("written", "pause")
        continued = self._actor("orchestrator").call("POST", f"{self._path('written')}/continue", {})
        self._record["assignments"]["written"] = continued["id"]
        self._assert_members_are_reserved()

        self._take_next("written")
        assert self._begin("written", "first")["result"] == RESULT
        self._run_step("written", "second")
        self._end("written", "finish")

    def _fail_attempts(self, job: str, count: int) -> None:
        for _ in range(count):
            self._take_next(job)
            self._fail(job)

    def _take_next(self, job: str) -> None:
        self._take(job, len(self._show(job)["attempts"]) + 1)

    def _entries(self, *names: str) -> Any:
        return lease_request(*map(self._resource, names))["write_set"]

    def _stopped(self) -> dict[str, str]:
        """Return the state of each job that is listed as stuck, which must have stopped."""
        stuck = self._listed("stuck")
        assert all(each["is_stopped"] for each in stuck.values()), stuck
        return {job: each["state"] for job, each in stuck.items()}
