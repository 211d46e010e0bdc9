"""A job's write that needs approval, and its approver."""

from typing import Any
from uuid import uuid4

import ringfence

from harness import Cluster, wait_until
from harness.api import HTTP

RULES = [
    {"scope": "gated/**", "approval": "per_operation"},
    {"scope": "hasty/**", "approval": "per_operation", "approve_within_ms": 2000},
]


def gated_name(prefix: str = "gated") -> str:
    """Return a name for a job that is also its resource."""
    return f"{prefix}/{uuid4().hex}"


def deploy(lease: Any) -> Any:
    """Run the job's only step, which raises `ApprovalPending` until it is approved."""

    def write() -> str:
        return "deployed"

    async def write_async() -> str:
        return write()

    once = lease.once(lease.job, "deploy", slot=lease.job, approval_wait=0, on_approval=lambda _: None)
    return lease.step("deploy", once(write if isinstance(lease, ringfence.TakenLease) else write_async))


class Approver:
    def __init__(self, cluster: Cluster) -> None:
        admin = cluster.role("admin")
        current = admin.send("GET", "/v1/policies")
        headers = admin.headers | {"If-Match": current.headers["etag"]}
        HTTP.put(current.url, headers=headers, json={"rules": RULES}).raise_for_status()
        self.client = ringfence.Client(cluster.urls, cluster.role("approver").token)

    def requests(self, job: str) -> list[Any]:
        return [each for each in self.client.approvals() if each["resource"] == job]

    def paused(self, job: str) -> Any:
        """Return the job once it has paused for a request."""
        return wait_until(
            f"{job} waits",
            lambda: next((it for it in self.client.jobs(job=job) if it.get("waits_for")), None),
        )

    def approve(self, job: str) -> None:
        request = self.requests(job)[-1]
        self.client.approve(request["id"], request["fingerprint"])

    def deny(self, job: str) -> None:
        self.client.deny(self.requests(job)[-1]["id"], "not today")
