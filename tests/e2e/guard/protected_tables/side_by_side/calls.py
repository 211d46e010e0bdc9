"""The calls with which a guard makes one write: those of release 0.2.0, and today's."""

import json
from typing import Any

import psycopg
from psycopg.types.json import Jsonb

from guard.sql.grants import begin_write
from guard.sql.support import Json, value

HEADERS = Jsonb([["etag", '"own"'], ["link", "a"], ["ringfence-resource", "route"]])
BODY = b"response"
RECEIPT = {"note": "known in advance", "resulting_etag": '"own"'}


class ReleasedCalls:
    def __init__(self, database: psycopg.Connection, attempt: Json) -> None:
        self.database, self.attempt = database, attempt
        self.verdict: Json = {}
        self.is_protected = "compare" in attempt
        # A route that is not protected replaces version 1 of its own column with 2.
        self.expected = None if self.is_protected else 1
        self.made = None if self.is_protected else 2

    def call(self, function: str, *arguments: Any) -> Any:
        values = [Jsonb(each) if isinstance(each, dict) else each for each in arguments]
        [(result,)] = self.database.execute(
            f"SELECT ringfence.{function}({', '.join(['%s'] * len(values))})", values
        )
        return result

    @property
    def claimed(self) -> Json:
        """The attempt, with the deadline that identifies the claim of an effect."""
        deadline = self.verdict.get("deadline_unix_ms")
        return self.attempt | ({"deadline_unix_ms": deadline} if deadline else {})

    def begin(self) -> Json:
        self.verdict = dict(self.call("enter", self.attempt, self.attempt["resource"], self.expected))
        return self.verdict

    def check(self) -> None:
        self.call("check_so_far")

    def commit(self) -> Any:
        return self.call("prepare_commit", self.claimed, self.made)

    def resume(self, earlier: Json | None) -> None:
        if earlier:
            self.call("continue_write", earlier)
        elif "tracked" in self.verdict:
            self.call("resume", self.claimed, self.verdict)

    def finish(self, state: str) -> Json:
        """Return the result, with the receipt that the guard would queue."""
        attempt, times, fields = self.claimed, self.verdict["begun"], Jsonb([])
        is_deferred, response = "record_deferred" in self.verdict, (status_of(state), HEADERS, BODY)
        if state == "succeeded" and self.is_protected:
            result = self.call("conclude", attempt, *response, None, fields, is_deferred, None, times)
        else:
            result = {"written": self.call("settle_written", attempt) if state == "succeeded" else None}
            result["finished"] = (
                self.call("complete", attempt, *response, state, self.made, fields)
                if is_deferred
                else self.call("finish", attempt, *response, state, None, times, self.made, fields)
            )

        receipt = RECEIPT | (result.get("written") or {})
        if result.get("protected"):
            del receipt["resulting_etag"]
            receipt |= {"resulting_etag": f'"{result["version"]}"'} if result["version"] else {}
        return dict(result, receipts=[receipt])


class TypedCalls(ReleasedCalls):
    def begin(self) -> Json:
        verdict, self.handle = begin_write(self.database, self.attempt, own_version=self.expected)
        self.verdict = dict(verdict)
        return self.verdict

    def check(self) -> None:
        self.call("checkpoint")

    def commit(self) -> Any:
        return self.call("commit_write", self.handle, self.made)

    def resume(self, earlier: Json | None) -> None:
        self.call("resume_write", self.handle, earlier)

    def finish(self, state: str) -> Json:
        response = (status_of(state), HEADERS, BODY)
        result = self.call("finish_write", self.handle, *response, RECEIPT, state, None, self.made)
        # `finish_write` raises an error where the earlier calls returned false.
        result["finished"] = True
        if state != "succeeded" or not self.is_protected:
            result = {"written": result.get("written"), "finished": result["finished"]}

        taken = "WITH taken AS (DELETE FROM ringfence.outbox RETURNING body) SELECT ARRAY(TABLE taken)"
        return dict(result, receipts=[json.loads(body) for body in value(self.database, taken)])


def status_of(state: str) -> int:
    return 200 if state == "succeeded" else 409
