"""Retries, invalid bodies, contention and discovery."""

import json

import psycopg
import pytest

from guard.sql.support import COMMAND, CREATE, PREVIEW, error_of
from harness.api import HTTP

from .support import CURRENT

OTHER = {"artifact": "2.0.0"}


def test_retry_is_replayed_and_a_conflict_names_the_changed_fields(example, releases, postgres, run, name):
    postgres.sql(example.dsn, f"INSERT INTO releases VALUES ('{name}', 41, 'none')")
    grant = run.acquire(f"release/{name}")["grant"]
    headers = {"If-Match": '"41"', "Idempotency-Key": name}
    early = releases.put(name, grant, headers | {"If-Match": '"40"'})
    assert error_of(early) == (412, "stale_version")
    assert not early.json().get("changed_fields")
    for key, replayed in ((name, "false"), (f'"{name}"', "true")):
        response = releases.put(name, grant, headers | {"Idempotency-Key": key}).raise_for_status()
        assert (response.headers["etag"], response.headers["idempotency-replayed"]) == ('"42"', replayed)
    assert error_of(releases.put(name, grant, headers, OTHER)) == (422, "fingerprint_conflict")
    assert releases.put(name, grant, {"If-Match": '"41"'}, OTHER).json()["changed_fields"] == ["artifact"]
    read = releases.get(name)
    assert (read.headers["etag"], read.json()) == ('"42"', COMMAND)


def test_invalid_requests_leave_the_key_free(releases, run, name):
    grant, key = run.acquire(f"release/{name}")["grant"], CREATE | {"Idempotency-Key": name}
    headers = key | {"Ringfence-Grant": grant, "Content-Type": "application/json"}
    url = f"{releases.url}/v1/releases/{name}"
    for body, expected in {
        '{"artifact": ': (400, "malformed_json"),
        '{"artifact": "1.0.0", "artifact": "2.0.0"}': (400, "duplicate_field"),
        '{"artifact": "1.0.0", "force": true}': (400, "unknown_field"),
        '{"artifact": 1}': (400, "invalid_field"),
        '{"artifact": "latest"}': (422, "mutable_reference"),
    }.items():
        assert error_of(HTTP.put(url, headers=headers, content=body)) == expected, body
    text = HTTP.put(url, headers=headers | {"Content-Type": "text/plain"}, content=json.dumps(COMMAND))
    assert error_of(text) == (415, "unsupported_media_type")
    twice = HTTP.put(url, headers=[*headers.items(), ("Idempotency-Key", "other")], json=COMMAND)
    assert error_of(twice) == (400, "idempotency_key_invalid")
    assert releases.put(name, grant, key, {"artifact": "1.0.0\0"}).is_client_error
    assert error_of(releases.put("a%00b", grant, key)) == (400, "invalid_resource")
    assert releases.put(name, grant, key).headers["ringfence-outcome"] == "created"


def test_locked_row_is_busy(example, releases, run, name):
    grant = run.acquire(f"release/{name}")["grant"]
    releases.put(name, grant, CREATE).raise_for_status()
    headers = CURRENT | {"Idempotency-Key": name}
    with psycopg.connect(example.dsn) as session:
        session.execute("SELECT FROM releases WHERE id = %s FOR UPDATE", [name])
        busy = releases.put(name, grant, headers)
    assert (*error_of(busy), busy.json()["retryable"]) == (503, "busy", True)
    assert releases.put(name, grant, headers).headers["etag"] == '"2"'


def test_propose_only_run_can_only_preview(releases, cluster, name):
    grant = cluster.run(authority="propose").acquire(f"release/{name}", "optimistic")["grant"]
    assert releases.put(name, grant, CREATE | PREVIEW).json()["refused"] is None
    assert error_of(releases.put(name, grant, CREATE)) == (403, "action_not_permitted")
    assert error_of(releases.get(name)) == (404, "not_found")


@pytest.mark.matrix_except("fastapi")
def test_adoption_reads_the_discovery_document(example, binaries, tmp_path):
    openapi, discovery = tmp_path / "openapi.json", tmp_path / "discovery.json"
    openapi.write_text(json.dumps({"openapi": "3.1.0", "paths": {"/v1/releases/{id}": {"put": {}}}}))
    discovery.write_bytes(HTTP.get(f"{example.url}/.well-known/ringfence-guard").content)
    assert binaries.cli("adoption", openapi, check=False).returncode == 1
    binaries.cli("adoption", openapi, "--discovery", discovery)
