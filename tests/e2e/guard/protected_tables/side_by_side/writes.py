"""One request of an agent, from its admission to its commit or rollback."""

import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

import psycopg
from psycopg.types.json import Jsonb

from guard.sql.support import Json

from ..calls import SAVEPOINT, Write, call
from .catalog import AFTER_COMMIT, COMMIT, DECLINE, DECLINE_NESTED, NEST

RESPONSE = {
    "headers": Jsonb([["etag", '"own"'], ["link", "a"], ["ringfence-resource", "route"]]),
    "body": b"response",
    "receipt": {"note": "known in advance", "resulting_etag": '"own"'},
}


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


def own_version(write: Write) -> int | None:
    """A route that is not protected replaces version 1 of its own column with 2."""
    return 2 if "own_version" in write.attempt else None


def finish(write: Write, has_succeeded: bool) -> Json:
    status, state = (200, "succeeded") if has_succeeded else (409, "failed")
    return write.finish(status=status, state=state, version=own_version(write), **RESPONSE)


@dataclass
class Request:
    """`reach` is called with each moment. `nested` is the SQL and the resource of a nested write."""

    write: Write
    steps: list[str]
    checks_early: bool = False
    reach: Callable[[str], None] = lambda _: None
    nested: tuple[str, str] = ("", "")
    has_committed: bool = False

    def send(self) -> Json:
        """Return all that the guard learns. `step` shows how far the handler has come."""
        write, trace = self.write, Json()
        try:
            write.database.execute("BEGIN")
            write.begin()
            if write.verdict["verdict"] == "permitted":
                self._handle(trace)
            write.database.execute("COMMIT")
        except psycopg.DatabaseError as error:
            failure = trace["failure"] = failure_of(error)
            write.database.execute("ROLLBACK")
            self._record_failure(failure)
            trace["outcome"] = failure["error"]

        # A refusal is the failure itself.
        if write.verdict.get("verdict") != "refused":
            trace["verdict"] = write.verdict
        return {"outcome": write.verdict.get("verdict")} | trace

    def _handle(self, trace: Json) -> None:
        write, database = self.write, self.write.database
        if "deadline_ms" in write.attempt:
            self._commit_and_resume(None)
        self.reach("after the admission")

        for trace["step"], step in enumerate(self.steps):
            if step in (NEST, DECLINE_NESTED):
                trace["nested"] = self._nest(has_succeeded=step == NEST)
            elif step == COMMIT:
                if earlier := call(database, "commit_write", handle=write.handle, version=own_version(write)):
                    self._commit_and_resume(earlier)
                    self.has_committed = True
            elif step != DECLINE:
                database.execute(step)
                self.reach("after a statement")
                if self.checks_early:
                    call(database, "checkpoint")

        if DECLINE in self.steps:
            database.execute(f"ROLLBACK TO {SAVEPOINT}")
        self.reach("before the end")
        trace["step"] = "end"
        trace["result"] = finish(write, has_succeeded=DECLINE not in self.steps)
        self.reach("before the commit")

    def _commit_and_resume(self, earlier: Json | None) -> None:
        database = self.write.database
        database.execute("COMMIT")
        if earlier:
            self.reach(AFTER_COMMIT)
        database.execute("BEGIN")
        call(database, "resume_write", handle=self.write.handle, earlier=earlier)
        database.execute(SAVEPOINT)

    def _nest(self, has_succeeded: bool) -> Json:
        (sql, resource), outer, database = self.nested, self.write.attempt, self.write.database
        attempt = outer | {"key": outer["key"] + "-nested", "resource": resource}
        attempt.pop("expected_versions", None)

        inner = Write(database, attempt)
        inner.begin()
        if inner.verdict["verdict"] != "permitted":
            return {"verdict": inner.verdict}
        database.execute(sql)
        if not has_succeeded:
            database.execute(f"ROLLBACK TO {SAVEPOINT}")
        return {"verdict": inner.verdict, "result": finish(inner, has_succeeded)}

    def _record_failure(self, failure: Json) -> None:
        if self.has_committed:
            self.write.fail("committed")
        elif self.write.verdict.get("deadline_unix_ms"):
            self.write.fail("unknown")
        # The write may have failed because another transaction holds its locks.
        with suppress(psycopg.errors.LockNotAvailable):
            self.write.record_rejection(failure | {"outcome": failure["error"]})
