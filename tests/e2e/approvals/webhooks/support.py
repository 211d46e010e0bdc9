"""Events and delivery metrics."""

import uuid
from typing import Any

from approvals.rules.tenant import GATED, Run, Tenant
from harness import Cluster, wait_until

CONSOLE = "https://ringfence.example.com"
FILTERED_TENANT = "selected"


def gated_tenant(cluster: Cluster) -> Tenant:
    tenant = Tenant(cluster)
    tenant.set_rules(GATED)
    return tenant


def request_approval(tenant: Tenant, **fields: Any) -> str:
    """Cause one `approval.pending` event and return the approval's ID."""
    return str(Run(tenant).acquire().claim(**fields)["approval"])


def freeze(cluster: Cluster, tenant: str, frozen: bool = True) -> str:
    """Cause one freeze or unfreeze event and return its unique reason."""
    reason = uuid.uuid4().hex
    cluster.role("admin", tenant=tenant).call(
        "POST", "/v1/gateway/freeze", {"frozen": frozen, "reason": reason}
    )
    return reason


def count(cluster: Cluster, metric: str, *labels: str) -> float:
    """Sum the samples that have all the label values, over the running nodes."""
    samples = (sample for node in cluster.running for sample in node.metrics().items())
    return sum(
        value
        for name, value in samples
        if name.startswith(f"ringfence_webhook_{metric}{{") and all(f'"{label}"' in name for label in labels)
    )


def wait_idle(cluster: Cluster, name: str) -> None:
    wait_until(f"{name} has no pending messages", lambda: count(cluster, "pending", name) == 0)
