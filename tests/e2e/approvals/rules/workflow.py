"""The complete sequence of an agent's write."""

import uuid
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

import httpx

from harness import Service

from .tenant import Run, Tenant, outcome


@dataclass(frozen=True)
class Write:
    """An HTTP request to a target."""

    method: str
    path: str
    body: Any = None
    headers: Mapping[str, str] = field(default_factory=dict)


def execute(tenant: Tenant, run: Run, target: Service, write: Write) -> Any:
    """Preview, claim, approve if required, start, write and complete. Return the approver's response, if any.

    Asserts that the target demands approval exactly when the cluster does.
    """
    key = str(uuid.uuid4())

    def send(headers: Mapping[str, str]) -> httpx.Response:
        headers = {**write.headers, **headers}
        return target.write(write.method, write.path, run.lease["grant"], write.body, headers, key)

    preview = send({"Ringfence-Preview": "true"})
    assert preview.is_success, preview.text
    fields = {name: preview.json()[name] for name in ("resource", "action", "command")}
    operation = run.claim(key, business_key=key, **fields)
    assert operation["fingerprint"] == preview.json()["fingerprint"]
    approval = None
    if operation["state"] == "awaiting_approval":
        assert outcome(send({})) == (409, "approval_required")
        approval = tenant.approve(operation)
    statement = run.start(operation)
    response = send({"Ringfence-Approval": statement} if statement else {})
    assert response.is_success, response.text
    run.complete(operation)
    return approval
