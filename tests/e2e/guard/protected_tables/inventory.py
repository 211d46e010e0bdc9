"""Devices and their ports, and an agent whose route has `summary`."""

import hashlib
import json
import uuid
from typing import Any

import psycopg

from guard.sql.support import Json

from .support import grant_for, version, write

INVENTORY = """
    CREATE TABLE devices (id serial PRIMARY KEY, name text, cents integer DEFAULT 100,
        password text DEFAULT 'hunter2', seen timestamptz, sold integer DEFAULT 0);
    CREATE TABLE ports (id serial PRIMARY KEY, name text,
        device integer REFERENCES devices ON DELETE CASCADE);
    CREATE INDEX ON ports (device);
    CREATE TABLE audit (line text);
    INSERT INTO devices (name) VALUES ('core-1'), ('core-2'), ('edge');
    INSERT INTO ports (device, name) SELECT 1, 'eth' || n FROM generate_series(1, 48) AS n;
    SELECT ringfence.protect('devices', 'device/{id}', '{seen}', '{sold}', show => '{name, cents}');
    SELECT ringfence.protect('ports', 'port/{id}', show => '{name}');"""
HELD, MISMATCH, STALE = "approval_required", "approval_mismatch", "stale_version"
PRICE = "UPDATE devices SET cents = 9 WHERE id = 1"
DELETE = "DELETE FROM devices WHERE id = 1"


def digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def summary_claims(fingerprint: str, summary: Json) -> Json:
    """Return the claims that bind a summary. Python writes RFC 8785 for ASCII keys and integers."""
    shown = {name: member for name, member in summary.items() if name != "seal"}
    sha256 = digest(json.dumps(shown, sort_keys=True, separators=(",", ":"), ensure_ascii=False))
    bound = f"sha256:{digest(f'{fingerprint} {sha256}')}"
    return {"fingerprint": bound, "summary": {"sha256": sha256, "seal": summary["seal"]}}


def approved(attempt: Json, rejection: Json, **changes: Any) -> Json:
    """Return the attempt with the statement that the cluster signs for the request in a rejection."""
    statement = {name: attempt[name] for name in ("key", "resource", "action", "fingerprint")}
    statement |= {"requested_by": "planner", "operation": str(uuid.uuid4()), "exp": 2**40}
    statement |= {name: rejection[name] for name in ("covers", "further_actions") if name in rejection}
    if "summary" in rejection:
        statement |= summary_claims(attempt["fingerprint"], rejection["summary"])
    return attempt | {"approval": statement | changes}


class Inventory:
    def __init__(self, database: psycopg.Connection, creates: bool = True) -> None:
        self.database = database
        if creates:
            database.execute(INVENTORY)

    def attempt(self, *held: str, resource: str = "device/1", **fields: Any) -> Json:
        """Return an attempt whose grant requires approval for the scopes `held`."""
        attempt = grant_for("device/**", "port/**", "note/**").attempt(resource=resource, compare=True)
        attempt["grant"]["scopes"] = [entry | {"apr": ["*"]} for entry in attempt["grant"]["scopes"]]
        attempt["grant"] |= {"rules": [{"s": scope, "apr": True} for scope in held], "denials": True}
        if "/" in resource:
            attempt["expected_versions"] = [str(version(self.database, resource))]
        return attempt | {"summary": True, "check_statements": True} | fields

    def run(self, attempt: Json, handler: str) -> Json:
        """Return the result of a write, which must change nothing if it is rejected."""
        before = self.rows()
        result = write(self.database, attempt, handler)
        assert "error" not in result or self.rows() == before
        return result

    def summary(self, handler: str, resource: str = "device/1") -> Any:
        result = self.run(self.attempt("device/**", resource=resource), handler)
        assert result["outcome"] == HELD, result
        return result["summary"]

    def approve(self, attempt: Json, handler: str) -> Json:
        result = self.run(attempt, handler)
        assert result["outcome"] == HELD, result
        return approved(attempt, result)

    def rows(self) -> list[Any]:
        tables = ("devices", "ports", "audit")
        return [self.database.execute(f"TABLE {table} ORDER BY 1").fetchall() for table in tables]


def counts(summary: Json) -> dict[str, tuple[int, int, int]]:
    """Map each table's name to the numbers of inserted, updated and deleted rows."""
    return {
        each["table"].removeprefix("public."): (each["inserted"], each["updated"], each["deleted"])
        for each in summary["tables"]
    }
