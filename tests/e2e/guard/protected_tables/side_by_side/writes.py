"""One request of an agent, from its admission to its commit or rollback."""

import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

import psycopg

from guard.sql.support import Json

from .calls import ReleasedCalls
from .catalog import AFTER_COMMIT, COMMIT, DECLINE, DECLINE_NESTED, NEST


def failure_of(error: psycopg.DatabaseError) -> Json:
    """Describe an error that a write or a person may get. Any other is a fault of the schema or the test."""
    sqlstate, detail = str(error.sqlstate), error.diag.message_detail or ""
    if sqlstate.startswith("RF") and detail.startswith("{"):
        return {"sqlstate": sqlstate, **json.loads(detail)}
    if sqlstate.startswith("RF"):
        return {"sqlstate": sqlstate, "error": error.diag.message_primary}
    if sqlstate.startswith("23"):
        return {"error": "violated constraint"}
    if sqlstate == "55P03":
        return {"error": "busy"}
    raise error


@dataclass
class Request:
    """`reach` is called with each moment. `nested` is the SQL and the resource of a nested write."""

    calls: ReleasedCalls
    steps: list[str]
    checks_early: bool = False
    reach: Callable[[str], None] = lambda _: None
    nested: tuple[str, str] = ("", "")
    has_committed: bool = False

    def send(self) -> Json:
        """Return all that the guard learns. `step` shows how far the handler has come."""
        database, trace = self.calls.database, Json()
        try:
            database.execute("BEGIN")
            trace["verdict"] = self.calls.begin()
            if trace["verdict"]["verdict"] == "permitted":
                self._handle(trace)
            database.execute("COMMIT")
        except psycopg.DatabaseError as error:
            trace["failure"] = failure_of(error)
            database.execute("ROLLBACK")
            self._clean_up()

        ending = trace.get("failure") or trace["verdict"]
        return trace | {"outcome": ending.get("error") or ending["verdict"]}

    def _handle(self, trace: Json) -> None:
        database, state = self.calls.database, "succeeded"
        if "deadline_ms" in self.calls.attempt:
            self._commit_and_resume(None)
        database.execute("SAVEPOINT handler")
        self.reach("after the admission")

        for trace["step"], step in enumerate(self.steps):
            if step == DECLINE:
                database.execute("ROLLBACK TO handler")
                state = "failed"
            elif step in (NEST, DECLINE_NESTED):
                trace["nested"] = self._nest("succeeded" if step == NEST else "failed")
            elif step != COMMIT:
                database.execute(step)
                self.reach("after a statement")
                if self.checks_early:
                    self.calls.check()
            elif earlier := self.calls.commit():
                self._commit_and_resume(earlier)
                self.has_committed = True

        self.reach("before the end")
        trace["step"] = "end"
        trace["result"] = self.calls.finish(state)
        self.reach("before the commit")

    def _commit_and_resume(self, earlier: Json | None) -> None:
        self.calls.database.execute("COMMIT")
        if earlier:
            self.reach(AFTER_COMMIT)
        self.calls.database.execute("BEGIN")
        self.calls.resume(earlier)

    def _nest(self, state: str) -> Json:
        (sql, resource), outer, database = self.nested, self.calls.attempt, self.calls.database
        attempt = outer | {"key": outer["key"] + "-nested", "resource": resource}
        attempt.pop("expected_versions", None)

        inner = type(self.calls)(database, attempt)
        if inner.begin()["verdict"] != "permitted":
            return {"verdict": inner.verdict}
        database.execute(f"SAVEPOINT nested; {sql}" + "; ROLLBACK TO nested" * (state == "failed"))
        return {"verdict": inner.verdict, "result": inner.finish(state)}

    def _clean_up(self) -> None:
        calls = self.calls
        if self.has_committed:
            calls.call("fail_committed", calls.claimed, None, None, None)
        elif calls.verdict.get("deadline_unix_ms"):
            calls.call("finish", calls.claimed, None, None, None, "unknown")
        # The write may have failed because another transaction holds its locks.
        with suppress(psycopg.errors.LockNotAvailable):
            calls.call("observe", calls.attempt["grant"])
