"""Tenants and runs, which isolate the tests that share a cluster."""

import uuid
from typing import Any

import httpx

from harness import Api, Cluster, Service
from harness.api import HTTP

RELEASE = "release/prod-eu"
ARTIFACT = {"artifact": "1.2.3"}
CREATE = {"If-None-Match": "*"}
GATED = {"scope": "release/**", "actions": ["deploy"], "approval": "per_operation"}


def outcome(response: httpx.Response) -> int | tuple[int, str]:
    """Return the status of a success, or the status and error code of a failure."""
    return response.status_code if response.is_success else (response.status_code, response.json()["error"])


def read_statement(reader: Api, operation: Any) -> Any:
    return reader.call("GET", f"/v1/approvals/{operation['approval']}").get("statement")


class Tenant:
    """A new tenant with a token for each role."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.name = f"t-{uuid.uuid4().hex[:12]}"
        self.admin, self.orchestrator, self.approver, self.auditor, self.target = (
            cluster.role(role, tenant=self.name)
            for role in ("admin", "orchestrator", "approver", "auditor", "target")
        )

    def try_set_rules(self, *rules: Any) -> httpx.Response:
        current = self.admin.send("GET", "/v1/policies")
        headers = self.admin.headers | {"If-Match": current.headers["etag"]}
        return HTTP.put(current.url, headers=headers, json={"rules": rules})

    def set_rules(self, *rules: Any) -> None:
        response = self.try_set_rules(*rules)
        assert response.is_success, response.text

    def approve(self, operation: Any) -> Any:
        body = {"fingerprint": operation["fingerprint"]}
        return self.approver.call("POST", f"/v1/approvals/{operation['approval']}/approve", body)

    def delete_approver(self) -> None:
        tokens = self.admin.call("GET", "/v1/tokens")["items"]
        [token] = (token for token in tokens if token["role"] == "approver")
        self.admin.call("DELETE", f"/v1/tokens/{token['id']}")

    def cancel(self, operation: Any) -> None:
        self.admin.call("POST", f"/v1/operations/{operation['id']}/cancel", {})

    def state(self, operation: Any) -> Any:
        return self.admin.call("GET", f"/v1/operations/{operation['id']}")["state"]


class Run:
    """A run with at most one lease. Its operations deploy ARTIFACT to RELEASE by default."""

    def __init__(self, tenant: Tenant, **fields: Any) -> None:
        run = tenant.orchestrator.call("POST", "/v1/runs", {"name": "test", **fields})
        self.id = run["id"]
        self.api = Api(tenant.cluster.urls, run["token"])
        self.lease: dict[str, Any] = {}

    def acquire(self, scope: str = RELEASE, **fields: Any) -> "Run":
        """Acquire an optimistic lease, which another run can hold at the same time."""
        self.lease = self.api.acquire(scope, "optimistic", **fields)
        return self

    def try_claim(self, key: str | None = None, **fields: Any) -> httpx.Response:
        body = {"resource": RELEASE, "action": "deploy", "lease": self.lease.get("id"), **fields}
        body.setdefault("command", ARTIFACT)
        return self.api.send("POST", "/v1/operations", body, key)

    def claim(self, key: str | None = None, **fields: Any) -> Any:
        response = self.try_claim(key, **fields)
        assert response.is_success, response.text
        return response.json()

    def post(self, operation: Any, verb: str, **body: Any) -> httpx.Response:
        return self.api.send("POST", f"/v1/operations/{operation['id']}/{verb}", body)

    def start(self, operation: Any) -> Any:
        """Start an operation and return its statement, if it has an approval."""
        assert outcome(self.post(operation, "start")) == 200
        return read_statement(self.api, operation) if operation.get("approval") else None

    def complete(self, operation: Any, state: str = "succeeded", **fields: Any) -> None:
        assert outcome(self.post(operation, "complete", state=state, **fields)) == 200

    def deploy(
        self,
        releases: Service,
        operation: Any,
        statement: str | None,
        version: int | None = None,
        preview: bool = False,
    ) -> httpx.Response:
        """Send the default operation's write. Without a version, it creates the release."""
        headers = {"If-Match": f'"{version}"'} if version else dict(CREATE)
        if statement:
            headers["Ringfence-Approval"] = statement
        if preview:
            headers["Ringfence-Preview"] = "true"
        grant = self.lease["grant"]
        return releases.write("PUT", "/v1/releases/prod-eu", grant, ARTIFACT, headers, operation["key"])

    def lose_outcome(self, resource: str, key: str | None = None) -> Any:
        """Start a write that needs no approval, and report that its outcome is unknown."""
        lease = self.api.acquire(resource)["id"]
        operation = self.claim(key, resource=resource, action="write", lease=lease)
        self.start(operation)
        assert outcome(self.post(operation, "unknown", detail="timed out")) == 200
        self.api.call("DELETE", f"/v1/leases/{lease}")
        return operation
