"""A service that follows its cluster, with a database of its own and a provider outside that database."""

import json
import shutil
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx
import pytest

from guard.sql.examples import database_url
from harness import Cluster, wait_until
from harness.api import HTTP

from .database import Database, query
from .services import Service

Lease = dict[str, Any]
RUST, PYTHON, TYPESCRIPT = "rust/axum", "python/fastapi_sqlalchemy", "typescript/drizzle"
_STALL = """
    CREATE TABLE stalled AS SELECT '{note}' AS note;
    CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        WHILE EXISTS (SELECT FROM stalled WHERE note = NEW.note) LOOP PERFORM pg_sleep(0.05); END LOOP;
        RETURN NEW;
    END $$;
    CREATE TRIGGER stall BEFORE INSERT ON {table} FOR EACH ROW EXECUTE FUNCTION stall()"""
_LAST_QUERY = """SELECT max(state_change) FROM pg_stat_activity
    WHERE datname = current_database() AND backend_type = 'client backend' AND pid <> pg_backend_pid()"""
_SLEEPERS = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND datname = current_database()"


def each_language(in_ci: str, *others: str, further: pytest.MarkDecorator = pytest.mark.matrix) -> Any:
    """Run a test with a service in each language and with `others`. All but `in_ci` get `further`."""
    names = (RUST, PYTHON, TYPESCRIPT, *others)
    cases = [pytest.param(name, marks=() if name == in_ci else further) for name in names]
    return pytest.mark.parametrize("deployment", cases, indirect=True)


def outcome(response: httpx.Response) -> str:
    """Return `ok`, or the status and the error code."""
    if response.is_success:
        return "ok"
    is_problem = "problem+json" in response.headers.get("content-type", "")
    return f"{response.status_code} {response.json()['error'] if is_problem else response.text[:200]}"


def is_retryable(response: httpx.Response) -> bool:
    return outcome(response) in ("503 busy", "503 outcome_uncertain")


@contextmanager
def stalled(dsn: str, table: str, note: str) -> Iterator[Callable[[], object]]:
    """Make inserts for `note` last until the block ends. Yield a function that waits for one to begin."""
    query(dsn, _STALL.format(table=table, note=note))
    try:
        yield lambda: wait_until("the slow statement runs", lambda: query(dsn, _SLEEPERS))
    finally:
        query(dsn, "DELETE FROM stalled")


@dataclass(frozen=True)
class Note:
    """A note as a client has seen it. It has no version if it did not exist."""

    id: str
    version: int | None = None
    text: str | None = None

    def after(self, response: httpx.Response) -> "Note":
        assert response.is_success, outcome(response)
        return Note(self.id, int(response.headers["ringfence-version"]), response.json()["text"])


class Deployment:
    """The steps of a service's owner and of its clients. Requests go to `service`."""

    def __init__(
        self,
        name: str,
        directory: Path,
        cluster: Cluster,
        database: Database,
        provider: str,
        cleanup: ExitStack,
    ) -> None:
        self.cluster, self.database, self.provider = cluster, database, provider
        self.name, self._directory, self._cleanup = name, directory, cleanup
        (directory / "profile.json").write_text(json.dumps({"format": 1, "urls": cluster.urls}))
        self.issue_tokens()
        self.add_service(database.dsn)

    def issue_tokens(self) -> None:
        self.run, self._admin = self.cluster.run(), self.cluster.role("admin")
        (self._directory / "target.token").write_text(self.cluster.role("target").token)

    def add_service(self, dsn: str) -> None:
        """Start another replica of the service, which gets the requests from now on."""
        self.service = Service(self.name, self._directory, dsn, self.cluster.urls)
        self.start_service()

    def start_service(self, reseed: bool = False) -> None:
        env = {"RESEED_GRANT": self.run.acquire(f"restore/{uuid.uuid4()}")["grant"]} if reseed else {}
        self.service.start(
            RINGFENCE_DIR=str(self._directory),
            TOKEN_FILE=str(self._directory / "target.token"),
            PROVIDER_DSN=self.provider,
            PROVIDER_URL=database_url(self.provider),
            **env,
        )
        self._cleanup.callback(self.service.process.kill)

    def replace_cluster(self, backup: Path | None = None) -> None:
        """Delete the cluster's data, and restore a backup or create a new cluster at the same address."""
        [node] = self.cluster.nodes
        node.kill()
        shutil.rmtree(node.data_dir)
        if backup:
            self.cluster.binaries.cli("cluster", "restore", backup, "--config", node.config_file)
            node.start().wait_ready()
            self.cluster.cli("unfreeze", token=self.cluster.role("admin").token)
        else:
            self.cluster.start()

    def acquire(self, id: str) -> Lease:
        return dict(self.run.acquire(f"note/{id}"))

    def renew(self, lease: Lease) -> Lease:
        """Return the lease with a new grant, or unchanged if it has ended."""
        response = self.run.send("POST", f"/v1/leases/{lease['id']}/renew", {})
        return lease | {"grant": response.json()["grant"]} if response.is_success else lease

    def release(self, lease: Lease) -> None:
        self.run.call("DELETE", f"/v1/leases/{lease['id']}")

    def revoke(self, lease: Lease) -> None:
        self._admin.call(
            "POST", f"/v1/leases/{lease['id']}/revoke", {"reason": "test", "fence": lease["fence"]}
        )

    def get(self, path: str) -> httpx.Response:
        return HTTP.get(self.service.url + path)

    def read(self, id: str) -> Note:
        return Note(id).after(self.get(f"/v1/notes/{id}"))

    def put(self, lease: Lease, note: Note, text: str | None = None, timeout_s: float = 60) -> httpx.Response:
        """Send one write that expects `note`. The text is also its idempotency key."""
        text = text or uuid.uuid4().hex
        headers = {"If-Match": f'"{note.version}"'} if note.version else {"If-None-Match": "*"}
        headers |= {"Ringfence-Grant": lease["grant"], "Idempotency-Key": text}
        url = f"{self.service.url}/v1/notes/{note.id}"
        return HTTP.put(url, headers=headers, json={"text": text}, timeout=timeout_s)

    def write(self, lease: Lease, note: Note) -> Note:
        """Write successfully, and retry each 503 with a renewed grant."""
        text = uuid.uuid4().hex

        def attempt() -> httpx.Response | None:
            response = self.put(self.renew(lease), note, text)
            return None if is_retryable(response) else response

        return note.after(wait_until("the service is available", attempt))

    def wait_fenced(self, lease: Lease, id: str) -> None:
        """Wait until the lease is rejected. The writes expect a wrong version, so that none passes."""

        def is_fenced() -> bool:
            response = self.put(lease, Note(id, 2**31 - 1), timeout_s=2)
            assert response.status_code in (404, 409, 412, 503), outcome(response)
            return outcome(response) == "409 stale_fence"

        wait_until(f"the former holder of note/{id} is rejected", is_fenced)

    def wait_idle(self) -> None:
        """Wait until the guard has sent no query for longer than any interval of one that is awake."""

        def is_idle() -> bool:
            before = query(self.database.dsn, _LAST_QUERY)
            time.sleep(1.5)
            return query(self.database.dsn, _LAST_QUERY) == before

        wait_until("the guard sends no query", is_idle)

    def charge(self, key: str) -> httpx.Response:
        """Send one charge under a new lease. The key is also its reference and the ID of its note."""
        lease = self.acquire(key)
        headers = {"Ringfence-Grant": lease["grant"], "Idempotency-Key": key}
        try:
            return HTTP.post(
                f"{self.service.url}/v1/notes/{key}/charges", headers=headers, json={"reference": key}
            )
        finally:
            self.release(lease)

    def charges(self) -> list[str]:
        return query(self.provider, "SELECT reference FROM charges ORDER BY reference")
