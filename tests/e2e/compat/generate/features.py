"""Uses sessions, a freeze of the gateway and the admission of runs, which `Workload` leaves out."""

from harness import Api, Cluster, wait_until
from harness.api import HTTP
from harness.gateway import MockUpstream

from ..state import stable
from ..workload import HOUR_MS, Json

POLICIES = {
    "operation_retention_days": 90,
    "rules": [
        {"scope": "release/**", "approval": "per_operation", "statement": "at_start"},
        {
            "scope": "ringfence/runs/**",
            "actions": ["admit"],
            "approval": "per_operation",
            "approve_within_ms": 48 * HOUR_MS,
        },
    ],
}


def use(cluster: Cluster, prefix: str) -> list[Json]:
    """Fill two new tenants, and return the reads that show the result, with their responses."""
    admin, orchestrator, approver = (
        cluster.role(role, tenant=f"{prefix}-admission") for role in ("admin", "orchestrator", "approver")
    )
    headers = admin.headers | {"If-Match": '"0"'}
    HTTP.put(f"{admin.urls[0]}/v1/policies", headers=headers, json=POLICIES).raise_for_status()
    orchestrator.call("POST", "/v1/runs", {"name": "held"})

    frozen = cluster.role("admin", tenant=f"{prefix}-frozen")
    frozen.call("POST", "/v1/gateway/freeze", {"frozen": True, "reason": "incident"})

    person = {"tenant": f"{prefix}-admission", "name": "ada@example.com", "roles": ["approver"]}
    sessions = [
        Api(admin.urls, creator.call("POST", "/v1/sessions", body)["secret"])
        for creator, body in (
            (admin, {"tokens": [approver.token]}),
            (cluster.operator, {"person": person}),
            (admin, {}),
        )
    ]
    sessions[-1].call("DELETE", "/v1/sessions/current")

    reads = [
        (admin, "/v1/policies"),
        (approver, "/v1/approvals"),
        (admin, "/v1/runs"),
        (frozen, "/v1/gateway/freeze"),
        *((session, "/v1/sessions/current") for session in sessions),
    ]
    return [_read(api, path) for api, path in reads]


def wait_delivered(receiver: MockUpstream) -> None:
    """Wait for the last event of `use`, which can overtake the ones before it."""
    wait_until("the last webhook arrives", lambda: any(b"log-frozen" in it.body for it in receiver.requests))


def _read(api: Api, path: str) -> Json:
    response = api.send("GET", path)
    body = stable(response.json()) if response.is_success else {"error": response.json()["error"]}
    return {"token": api.token, "path": path, "status": response.status_code, "body": body}
