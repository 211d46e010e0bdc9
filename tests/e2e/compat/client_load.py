"""Background jobs of a release's client in one language, at that release's guard and gateway."""

import sys
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import httpx
import pytest
import ringfence
from ringfence.guard import migrate

from guard.sql.examples import database_url
from harness import REPOSITORY, Cluster, Postgres, Process, reserve_port, wait_until
from harness.api import HTTP
from harness.gateway import Gateway
from jobs.workers.driver import Driver, Lease

from .shop import Shop
from .workload import HOUR_MS, lease_request

LANGUAGES = ("python", "typescript", "rust")
RULE = {"scope": "note/held", "approval": "per_operation"}
CREATE = {"If-None-Match": "*"}
# A guard waits only briefly for the locks of a migration.
BUSY = httpx.codes.SERVICE_UNAVAILABLE
# Leaves CPU time for the steps of the test.
ROUND_PAUSE_S = 1


class ClientLoad(ExitStack):
    """Runs rounds until it is closed. The programs are the release's job driver and conformance service."""

    def __init__(
        self, language: str, source: Path, cluster: Cluster, gateway: Gateway, shop: Shop, postgres: Postgres
    ) -> None:
        super().__init__()
        self._language, self._gateway, self._shop = language, gateway, shop
        self._orchestrator = cluster.role("orchestrator", language)
        self._run = cluster.run()
        self._rounds = 0

        driver, service = _commands(language, source, cluster)
        self._driver = self.enter_context(
            closing(Driver(driver, cluster.directory / f"{language}-client.log"))
        )
        self._postgres, self._dsn = postgres, postgres.create_database()
        self._service = self._start_service(service, cluster, self._dsn)

        self._stopping = threading.Event()
        self._task = self.enter_context(ThreadPoolExecutor(1)).submit(self._run_rounds)
        self.callback(self._task.result)
        self.callback(self._stopping.set)

    def wait_progress(self) -> None:
        """Wait for a whole round that began after this call. Raises the load's failure, if any."""
        goal = self._rounds + 2
        wait_until(f"{self._language} advances", lambda: self._rounds >= goal or self._task.done(), 120)
        if self._task.done():
            self._task.result()

    def migrate_database(self) -> None:
        """Apply the current migrations under the running guard, as the first upgraded replica does."""
        migrate(self._dsn)
        last_step = int(self._postgres.sql(self._dsn, "SELECT ringfence.last_step()"))
        assert last_step == max(int(file.name[:4]) for file in REPOSITORY.glob("crates/guard/sql/*.sql"))

    def _start_service(self, command: list[str | Path], cluster: Cluster, dsn: str) -> str:
        port = reserve_port()
        url = f"http://127.0.0.1:{port}"
        env = {
            "PORT": str(port),
            "DATABASE_URL": database_url(dsn),
            "DATABASE_DSN": dsn,
            "RINGFENCE_URL": ",".join(cluster.urls),
            "JWKS": HTTP.get(f"{cluster.urls[0]}/.well-known/jwks.json").text,
        }
        process = Process(command, cluster.directory / f"{self._language}-guard", env)
        self.callback(process.kill)
        wait_until(f"the {self._language} guard responds", lambda: not process.running or HTTP.get(url), 120)
        assert process.running, process.stderr
        return url

    def _run_rounds(self) -> None:
        while not self._stopping.wait(ROUND_PAUSE_S):
            self._take_over_a_job(f"{self._language}-job-{self._rounds}")
            self._check_the_guard(f"{self._language}-note-{self._rounds}")
            self._rounds += 1

    def _take_over_a_job(self, name: str) -> None:
        note, page = f"{self._service}/v1/notes/{name}", f"{self._gateway.url}/docs/pages/{name}"
        write_set = lease_request(f"note/{name}", f"docs/pages/{name}")["write_set"]
        job = self._orchestrator.call(
            "POST", "/v1/assignments", {"job": name, "strict": True, "write_set": write_set}
        )["id"]

        # Rust's driver accepts only one node, so it uses each in turn, and waits while that one restarts.
        urls = self._orchestrator.urls
        url = urls[self._rounds % len(urls)] if self._language == "rust" else ",".join(urls)

        def take(attempt: int) -> Lease:
            cluster = {"url": url, "token": self._orchestrator.token}
            return Lease(self._driver, assignment=job, attempt=attempt, ttl_ms=60_000, wait_ms=0, **cluster)

        def run_steps(lease: Lease) -> list[Any]:
            return [
                _step(lease, "note", "guard", "PUT", note, {"text": name}, CREATE),
                _step(lease, "page", "gateway", "PUT", page, {}),
            ]

        former = take(1)
        statuses = run_steps(former)
        assert all(map(httpx.codes.is_success, statuses)), statuses
        with take(2) as successor:
            assert run_steps(successor) == statuses
            with pytest.raises(ringfence.Error):
                former.step("late", lambda: former.send("guard", "PUT", note, {"text": "late"}).status_code)
        former.release()

        assert self._orchestrator.call("GET", f"/v1/assignments/{job}")["state"] == "finished"
        assert (HTTP.get(note).json()["edits"], self._shop.effects[f"pages/{name}"]) == (1, 1)

    def _check_the_guard(self, name: str) -> None:
        former = self._acquire(name)
        self._release(former)
        current, held = self._acquire(name), self._acquire("held", "optimistic")
        attempts = [(name, current), (name, current), (name, former), ("held", held)]
        outcomes = [self._create(*attempt) for attempt in attempts]
        assert outcomes == ["ok", "stale_version", "stale_fence", "approval_required"], outcomes
        self._release(current)
        self._release(held)

    def _acquire(self, name: str, mode: str = "exclusive") -> Any:
        return self._run.acquire(f"note/{name}", mode, ttl_ms=HOUR_MS)

    def _release(self, lease: Any) -> None:
        self._run.call("DELETE", f"/v1/leases/{lease['id']}")

    def _create(self, name: str, lease: Any) -> Any:
        headers = CREATE | {"Ringfence-Grant": lease["grant"], "Idempotency-Key": str(uuid.uuid4())}

        def attempt() -> Any:
            response = HTTP.put(f"{self._service}/v1/notes/{name}", headers=headers, json={"text": name})
            if response.status_code == BUSY:
                return None
            return "ok" if response.is_success else response.json()["error"]

        return wait_until("the guard decides", attempt)


def _step(lease: Lease, name: str, *request: Any) -> Any:
    """Make one write in a step, and return its status. Only a busy service gets it again."""
    statuses = []

    def write() -> Any:
        statuses.append(lease.send(*request).status_code)
        return statuses[-1]

    def attempt() -> Any:
        try:
            return lease.step(name, write)
        except ringfence.OutcomeUnknown:
            if statuses[-1:] != [BUSY]:
                raise
            return None

    return wait_until(f"the step {name} has ended", attempt)


def _commands(language: str, source: Path, cluster: Cluster) -> tuple[list[str | Path], list[str | Path]]:
    """Return the commands of the driver and of the service."""
    drivers = source / "tests/e2e/jobs/workers/drivers"
    if language == "python":
        python = ["env", f"PYTHONPATH={source}/sdk/python/src", sys.executable]
        service = source / "tests/e2e/guard/conformance/python/fastapi_asyncpg.py"
        return [*python, drivers / "python.py"], [*python, service]
    if language == "typescript":
        return ["node", drivers / "typescript.mjs"], [
            "node",
            source / "sdk/typescript/test/conformance/express.js",
        ]
    return [cluster.binaries.example("job-driver")], [cluster.binaries.example("conformance"), "axum"]
