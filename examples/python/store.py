"""The `releases` table, and guarded writes to it through the SQL functions in crates/guard/sql."""

import base64
import json
from dataclasses import dataclass
from typing import Any

import psycopg
from attempts import missing_version
from problems import Json, Problem, guard_errors
from psycopg.types.json import Jsonb

TABLE = """CREATE TABLE IF NOT EXISTS releases
    (id text PRIMARY KEY, version bigint NOT NULL, artifact text NOT NULL)"""
CREATE = "INSERT INTO releases VALUES (%s, 1, %s) ON CONFLICT DO NOTHING RETURNING version"
UPDATE = """UPDATE releases SET version = version + 1, artifact = %s
    WHERE id = %s AND version = ANY (%s::bigint[]) RETURNING version"""
FINISH = "SELECT ringfence.finish(%s, 200, %s, %s, made => %s, fields => %s)"
WEAK_ETAG_ADVICE = (
    "a weak or rewritten ETag never matches; "
    "send the value of the `Ringfence-Version` response header in `Ringfence-If-Version`"
)


@dataclass
class Response:
    status: int
    headers: dict[str, str]
    body: bytes
    outcome: str | None = None


def _versioned(version: int, body: Json) -> Response:
    headers = {
        "content-type": "application/json",
        "etag": f'"{version}"',
        "ringfence-version": str(version),
        "cache-control": "no-transform",
    }
    return Response(200, headers, json.dumps(body).encode())


def read(database: psycopg.Connection, release: str) -> Response:
    row = database.execute("SELECT version, artifact FROM releases WHERE id = %s", [release]).fetchone()
    if not row:
        raise Problem(404, "not_found")
    return _versioned(row[0], {"artifact": row[1]})


@dataclass
class Deploy:
    """One request to point a release at an artifact. The connection must be in autocommit mode."""

    database: psycopg.Connection
    release: str
    command: Json
    attempt: Json
    expected_etag: str | None

    def run(self) -> Response:
        # The other SQL functions do not read the scopes of a compact grant.
        self.attempt["grant"] = self._value("SELECT ringfence.expand_grant(%s)", Jsonb(self.attempt["grant"]))
        if self.attempt["preview"]:
            return self._preview()
        try:
            with guard_errors(), self.database.transaction():
                return self._admit() or self._write()
        except Problem:
            # The rollback also discarded the grant's fencing token, which must still fence off older holders.
            self._value("SELECT ringfence.observe(%s)", Jsonb(self.attempt["grant"]))
            raise

    def _preview(self) -> Response:
        """Run the write and roll it back. `admit` accepts propose-only grants here, so never commit."""
        version = refused = None
        try:
            with guard_errors(), self.database.transaction(force_rollback=True):
                if not self._admit():
                    version = self._current_version()
                    self._write()
        except Problem as problem:
            if problem.status >= 500:
                raise
            refused = problem.body
        body = {name: self.attempt[name] for name in ("fingerprint", "resource", "action")}
        body |= {"command": self.command, "version": version, "refused": refused}
        headers = {"content-type": "application/json", "cache-control": "no-store"}
        return Response(200, headers, json.dumps(body).encode(), "previewed")

    def _admit(self) -> Response | None:
        """Claim the idempotency key, or return the stored response if the request is a retry."""
        verdict = self._value("SELECT ringfence.admit(%s)", Jsonb(self.attempt))
        if verdict["verdict"] != "done":
            return None
        body = base64.b64decode(verdict["body"])
        return Response(verdict["status"], dict(verdict["headers"]), body, verdict["outcome"])

    def _write(self) -> Response:
        """Write with the version check in the same statement, and store the response for retries."""
        artifact, versions = self.command["artifact"], self.attempt["expected_versions"]
        if versions is None:
            raise missing_version()
        if self.expected_etag is None:
            version = self._value(CREATE, self.release, artifact)
        else:
            version = self._value(UPDATE, artifact, self.release, versions)
        if version is None:
            raise self._stale_version()
        response = _versioned(version, self.command)
        headers = Jsonb(list(response.headers.items()))
        self._value(FINISH, Jsonb(self.attempt), headers, response.body, version, Jsonb(["artifact"]))
        response.outcome = "created"
        return response

    def _stale_version(self) -> Problem:
        grant, current = self.attempt["grant"], self._current_version()
        seen = max(map(int, self.attempt["expected_versions"]), default=None)
        since = (grant["iss"], grant["tenant"], self.attempt["resource"], seen)
        is_weak = self.expected_etag and seen is None
        return Problem(
            412,
            "stale_version",
            detail=WEAK_ETAG_ADVICE if is_weak else "the release has changed; read it again",
            expected_etag=self.expected_etag,
            current_etag=current and f'"{current}"',
            changed_fields=self._value("SELECT ringfence.changed_since(%s, %s, %s, %s)", *since),
        )

    def _current_version(self) -> str | None:
        version = self._value("SELECT version FROM releases WHERE id = %s", self.release)
        return None if version is None else str(version)

    def _value(self, query: str, *parameters: object) -> Any:
        row = self.database.execute(query, parameters).fetchone()
        return row[0] if row else None
