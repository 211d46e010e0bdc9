"""The calls of `schema/api/` that the guard libraries make, in their order."""

from typing import Any

import psycopg
from psycopg.pq import TransactionStatus
from psycopg.types.json import Jsonb

from guard.sql.grants import begin_write
from guard.sql.support import Json, value

VERSION = "SELECT version FROM ringfence.begin_read(%s, needs_position => false)"
POSITION = "SELECT read_position FROM ringfence.begin_read()"
DIRECT_READ = "SELECT direct_header FROM ringfence.begin_read(%s, is_direct => true)"
OBSERVE = "SELECT ringfence.observe_grant(%s)"

HEADERS = Jsonb([["ETag", "own"], ["link", "a"]])
SAVEPOINT = "SAVEPOINT handler"


def call(database: psycopg.Connection, function: str, **arguments: Any) -> Any:
    names = ", ".join(f"{name} => %s" for name in arguments)
    values = [Jsonb(each) if isinstance(each, dict) else each for each in arguments.values()]
    [(result,)] = database.execute(f"SELECT ringfence.{function}({names})", values)
    return result


class Write:
    """One write. The caller begins and ends its transactions, and runs the handler's statements.

    The attempt has the members that docs/reference/guard-sql.md describes. Its `compare` stands for
    `is_protected`, which also checks the tables that are not protected.
    """

    def __init__(self, database: psycopg.Connection, attempt: Json) -> None:
        self.database, self.attempt = database, attempt
        self.verdict: Json = {}
        self.handle: str | None = None
        self._holds_commit = False

    def begin(self) -> None:
        """Admit the write. A refusal becomes the same error as a later rejection."""
        self._admit()
        if self.verdict["verdict"] == "refused":
            value(self.database, "SELECT ringfence.reject(%s)", self.verdict)

    def _admit(self) -> None:
        check = self.attempt.get("check_positions") or None
        self.verdict, self.handle = begin_write(self.database, self.attempt, check_positions=check)

        # The handler of an external effect runs in a later transaction.
        is_open = self.database.info.transaction_status == TransactionStatus.INTRANS
        if is_open and "deadline_ms" not in self.attempt:
            self.database.execute(SAVEPOINT)

    def commit(self) -> Any:
        """Check the write before its handler's own commit, and return the argument of `resume`."""
        return call(self.database, "commit_write", handle=self.handle)

    def resume(self, earlier: Json | None = None) -> None:
        """Guard the transaction after the handler's commit, or without `earlier`, after an effect's claim."""
        if earlier is None:
            self._holds_commit = call(self.database, "hold_commit", resource=self.attempt["resource"])
        call(self.database, "resume_write", handle=self.handle, earlier=earlier)
        self.database.execute(SAVEPOINT)

    def finish(self, **arguments: Any) -> Json:
        if self._holds_commit:
            assert call(self.database, "hold_commit", resource=self.attempt["resource"], holds=False)
            self._holds_commit = False

        response = {"status": 200, "headers": HEADERS, "body": b"", "receipt": {"stage": "completed"}}
        return dict(call(self.database, "finish_write", handle=self.handle, **response | arguments))

    def fail(self, ending: str, **arguments: Any) -> Json:
        return dict(call(self.database, "fail_write", handle=self.handle, ending=ending, **arguments))

    def record_rejection(self, rejection: Json) -> None:
        """Call this after the rollback, which has also undone the grant's high-water marks."""
        # If the admission has timed out, this call would wait for the same lock.
        if rejection["outcome"] == "busy" and not self.verdict:
            return

        expected = self.attempt.get("expected_versions") if rejection["outcome"] == "stale_version" else None
        self.fail(
            "rolled_back",
            claims=self.attempt["grant"],
            receipt={"stage": "rejected", "error": rejection["outcome"]},
            columns=Jsonb(rejection["columns"]) if rejection.get("columns") else None,
            seen_version=max(map(int, expected or []), default=None),
        )
