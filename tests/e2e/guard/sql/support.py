"""Requests and database access shared by the guard tests."""

import uuid
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import httpx
import jwt
import psycopg
from psycopg.types.json import Jsonb

from harness import REPOSITORY, Cluster, wait_until
from harness.api import HTTP

Json = dict[str, Any]

COMMAND = {"artifact": "sha256:" + "a" * 64}
CREATE = {"If-None-Match": "*"}
PREVIEW = {"Ringfence-Preview": "true"}


@dataclass(frozen=True)
class Releases:
    """A client of the `releases` example, in either language."""

    url: str

    def get(self, name: str) -> httpx.Response:
        return HTTP.get(f"{self.url}/v1/releases/{name}")

    def put(
        self, name: str, grant: str, headers: Mapping[str, str | None], body: Json = COMMAND
    ) -> httpx.Response:
        """Write with a new idempotency key, unless `headers` replaces it or removes it with `None`."""
        merged = {"Ringfence-Grant": grant, "Idempotency-Key": str(uuid.uuid4()), **headers}
        sent = {header: value for header, value in merged.items() if value is not None}
        return HTTP.put(f"{self.url}/v1/releases/{name}", headers=sent, json=body)

    def eventual_error(self, name: str, grant: str, headers: dict[str, str]) -> tuple[int, str | None]:
        """Wait until a preview is refused, then return the error of the real write."""
        wait_until("a preview is refused", lambda: self.put(name, grant, headers | PREVIEW).json()["refused"])
        return error_of(self.put(name, grant, headers))


def error_of(response: httpx.Response) -> tuple[int, str | None]:
    return response.status_code, response.json().get("error")


def claims_of(token: str) -> Json:
    return jwt.decode(token, options={"verify_signature": False})


def set_rules(cluster: Cluster, *rules: Json) -> None:
    admin = cluster.role("admin")
    headers = admin.headers | {"If-Match": admin.send("GET", "/v1/policies").headers["etag"]}
    response = HTTP.put(f"{cluster.urls[0]}/v1/policies", headers=headers, json={"rules": rules})
    assert response.is_success, response.text


def migrations(pattern: str = "*") -> str:
    """Return the SQL files as one script, as a service in another language applies them."""
    files = sorted((REPOSITORY / "crates/guard/sql").glob(f"{pattern}.sql"))
    return "".join(file.read_text() for file in files)


def migrations_after_0_2_0() -> str:
    return migrations("002[6-9]*") + migrations("00[3-9]*")


def migrations_of_0_2_0() -> str:
    return migrations("00[01]*") + migrations("002[0-5]*")


def attempt_for(lease: Json, **fields: Any) -> Json:
    """Return an argument for `ringfence.judge` that writes to the first scope of a lease."""
    return {
        "grant": claims_of(lease["grant"]),
        "key": str(uuid.uuid4()),
        "fingerprint": "sha256:" + "0" * 64,
        "resource": lease["write_set"][0]["scope"],
        "action": "deploy",
        **fields,
    }


def value(database: psycopg.Connection, query: str, *documents: Json) -> Any:
    """Return the single value of a query whose parameters are JSON."""
    [(result,)] = database.execute(query, [Jsonb(document) for document in documents]).fetchall()
    return result


def judge(database: psycopg.Connection, attempt: Json) -> str:
    """Return the guard's error code, or its verdict if there is no error."""
    verdict = value(database, "SELECT ringfence.judge(%s)", attempt)
    return str(verdict.get("error", verdict["verdict"]))
