"""Writes to the example services that cover the guard's stores."""

import uuid
from dataclasses import dataclass, replace
from pathlib import Path

import httpx

from harness import Api, Cluster, Process, Service, wait_until

from .workload import HOUR_MS, Json


@dataclass(frozen=True)
class Target:
    """One resource of an example service."""

    example: str
    resource: str
    path: str
    body: Json

    def prepare(self, service: Service) -> Json:
        """Return a new key and the precondition for the resource's current version."""
        etag = service.get(self.path).headers.get("etag")
        return {"key": str(uuid.uuid4()), "headers": {"If-Match": etag} if etag else {"If-None-Match": "*"}}

    def write(self, service: Service, grant: str, request: Json | None = None) -> httpx.Response:
        return service.write("PUT", self.path, grant, self.body, **(request or self.prepare(service)))

    def write_under_new_lease(self, service: Service, run: Api, previous: Json | None = None) -> Json:
        """Release the lease of the `previous` write, acquire another, and write. Return what was sent."""
        if previous:
            run.call("DELETE", f"/v1/leases/{previous['lease']['id']}")
        lease, request = run.acquire(self.resource, ttl_ms=HOUR_MS), self.prepare(service)
        response = self.write(service, lease["grant"], request)
        assert response.is_success, response.text
        return {"lease": lease, "request": request, "etag": response.headers["etag"]}

    def assert_stale(self, service: Service, grant: str) -> None:
        response = self.write(service, grant)
        assert response.json().get("error") == "stale_fence", response.text

    def assert_replayed(self, service: Service, grant: str, write: Json) -> None:
        response = self.write(service, grant, write["request"])
        assert response.headers.get("idempotency-replayed") == "true", response.text
        assert (response.headers["etag"], response.json()) == (write["etag"], self.body)


TARGETS = {
    "sqlite": Target(
        "notification-policy",
        "notification-policy/alerts",
        "/v1/notification-policies/alerts",
        {"destinations": ["mail:on-call"], "severity": "high"},
    ),
    "postgres": Target("releases", "release/staging", "/v1/releases/staging", {"artifact": "1.4.2"}),
}
SLED = replace(TARGETS["sqlite"], resource="notification-policy/sled", path="/v1/notification-policies/sled")
# The workload's policies require an approval for this resource.
APPROVED = Target("releases", "release/approved", "/v1/releases/approved", {"artifact": "1.4.2"})


class SledService(Service):
    """The target that is built into `ringfence demo`, on a sled database."""

    def __init__(self, cluster: Cluster, db: Path, token: str) -> None:
        super().__init__("demo-target", db.parent, cluster.binaries, cluster.urls, db)
        self.env = cluster.cli_env(token)

    def start(self, *args: str) -> "SledService":
        options = ["--listen", self.url.removeprefix("http://"), "--db", self.db, *args]
        process = self.process = Process(
            [self.binaries.ringfence, self.name, *options], self._output, self.env
        )
        wait_until(f"{self.name} listens", lambda: process.stdout or not process.running)
        assert process.running, f"{self.name} exited: {process.stderr}"
        return self


def approve_release(run: Api, approver: Api) -> Json:
    """Start an approved operation on `APPROVED` and return its key, grant and approval statement."""
    key, lease = str(uuid.uuid4()), run.acquire(APPROVED.resource, ttl_ms=HOUR_MS)
    body = {"resource": APPROVED.resource, "action": "deploy", "command": APPROVED.body}
    operation = run.call("POST", "/v1/operations", body, key)
    decision = {"fingerprint": operation["fingerprint"], "valid_for_ms": HOUR_MS}
    approver.call("POST", f"/v1/approvals/{operation['approval']}/approve", decision)
    run.call("POST", f"/v1/operations/{operation['id']}/start", {"lease": lease["id"]})
    statement = run.call("GET", f"/v1/approvals/{operation['approval']}")["statement"]
    return {"key": key, "grant": lease["grant"], "statement": statement}


def assert_statement_admits_write(service: Service, key: str, grant: str, statement: str) -> None:
    assert APPROVED.write(service, grant).json().get("error") == "approval_required"
    headers = {"If-None-Match": "*", "Ringfence-Approval": statement}
    response = APPROVED.write(service, grant, {"key": key, "headers": headers})
    assert response.is_success, response.text
