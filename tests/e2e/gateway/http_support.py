"""A ticket API on the mock upstream, with a gateway and a run that holds a lease on it."""

import hashlib
import json
from dataclasses import dataclass, replace
from typing import Any

import httpx

from approvals.rules.tenant import Run, Tenant
from harness import wait_until
from harness.gateway import Gateway

SECRET = "canary/7Qx+Zp9&k=Lm4?Vw~2Rt"
TICKETS = "/tracker/projects/ops/tickets"
TICKET = f"{TICKETS}/1"
BODY = {"title": "disk full"}
FORM = {"Content-Type": "application/x-www-form-urlencoded"}
JSON = {"Content-Type": "application/json"}
BEARER = '{ type = "bearer", secret_file = "secret" }'
APPROVAL = 'approval = "writes"'
UNKNOWN = (409, "outcome_unknown")
PENDING = (409, "approval_pending")
IN_PROGRESS = (409, "operation_in_progress")
CONFLICT = (422, "fingerprint_conflict")
MASK = "*rfmk*"
AWS_FILES = {"id": "AKIDEXAMPLE0ACCESSKEY"}


def aws_auth(service: str = "s3") -> str:
    """Return an `auth` value that needs AWS_FILES."""
    files = 'access_key_id_file = "id", secret_file = "secret"'
    return f'{{ type = "aws_sigv4", region = "eu-west-1", service = "{service}", {files} }}'


def tracker_config(url: str, options: str = "", create: str = "", top: str = "", auth: str = BEARER) -> str:
    """`top`, `options` and `create` are TOML for the gateway, the upstream and the POST route."""
    if "version" not in options:
        options = f"version.required = false\n{options}"
    ticket = """
        path = "/projects/{project}/tickets/{id}"
        resource = "tickets/{project}/{id}"
        params = { project = "lowercase", id = "integer" }"""
    return f"""
        {top}
        [upstreams.tracker]
        mode = "explicit"
        url = "{url}"
        auth = {auth}
        {options}
        [[upstreams.tracker.routes]]
        method = "GET" {ticket}
        [[upstreams.tracker.routes]]
        method = "PUT" {ticket}
        action = "update"
        [[upstreams.tracker.routes]]
        method = "PUT"
        path = "/projects/{{project}}/files/{{*name}}"
        resource = "tickets/{{project}}/files"
        action = "upload"
        [[upstreams.tracker.routes]]
        method = "GET"
        path = "/projects/{{project}}/tickets"
        resource = "tickets/{{project}}"
        query = ["page"]
        [[upstreams.tracker.routes]]
        method = "POST"
        path = "/projects/{{project}}/tickets"
        resource = "tickets/{{project}}"
        action = "create"
        {create}
    """


def result(response: httpx.Response) -> int | tuple[int, str]:
    """Return the upstream's status, or the status and code of an error of the gateway."""
    error = response.headers.get("ringfence-error")
    return (response.status_code, error) if error else response.status_code


def masked(text: str) -> str:
    """Return the mask that replaces a text."""
    return MASK.ljust(len(text.encode()), "*")


def chunked(*chunks: bytes) -> bytes:
    """Encode chunks. An empty one ends the body."""
    return b"".join(b"%x\r\n%b\r\n" % (len(chunk), chunk) for chunk in chunks)


def is_replay(response: httpx.Response) -> bool:
    return bool(response.headers.get("idempotency-replayed") == "true")


def operation_id(response: httpx.Response) -> str:
    return str(response.headers.get("ringfence-operation") or response.json()["operation"])


@dataclass(frozen=True)
class Agent:
    """A run and the gateway that it uses."""

    tenant: Tenant
    gateway: Gateway
    run: Run

    def other(self, scope: str | None = "tickets/ops/**", **fields: Any) -> "Agent":
        """Return a new run of the same principal, with an optimistic lease on `scope`."""
        run = Run(self.tenant, **fields)
        return replace(self, run=run.acquire(scope) if scope else run)

    def send(self, method: str, path: str, body: Any = None, **options: Any) -> httpx.Response:
        return self.gateway.request(self.run.api, method, path, body, **options)

    def read(self, path: str = TICKET, **options: Any) -> httpx.Response:
        return self.send("GET", path, **options)

    def create(self, key: str | None = None, body: Any = BODY, **options: Any) -> httpx.Response:
        return self.send("POST", TICKETS, body, key=key, **options)

    def update(
        self, key: str | None = None, etag: str | None = None, path: str = TICKET, body: Any = BODY
    ) -> httpx.Response:
        return self.send("PUT", path, body, key=key, headers={"If-Match": etag} if etag else {})

    def release(self) -> None:
        self.run.api.call("DELETE", f"/v1/leases/{self.run.lease['id']}")

    def revoke(self) -> None:
        self.tenant.admin.call("POST", f"/v1/runs/{self.run.id}/revoke", {"reason": "test"})

    def operations(self) -> Any:
        return self.tenant.auditor.call("GET", "/v1/operations")["items"]

    def operation(self, response: httpx.Response) -> Any:
        return self.tenant.auditor.call("GET", f"/v1/operations/{operation_id(response)}")

    def wait_for_state(self, state: str) -> Any:
        """Wait until one of the tenant's operations has this state, and return it."""
        return wait_until(
            f"an operation is {state}", lambda: [each for each in self.operations() if each["state"] == state]
        )[0]

    def approval(self, response: httpx.Response) -> Any:
        """Return the approval that a write waits for, as an approver reads it."""
        assert result(response) == PENDING, response.text
        return self.tenant.approver.call("GET", f"/v1/approvals/{self.operation(response)['approval']}")

    def view(self, response: httpx.Response) -> Any:
        return self.approval(response)["command"]["$request"]["view"]

    def approve(self, response: httpx.Response) -> None:
        assert result(response) == PENDING, response.text
        self.tenant.approve(self.operation(response))

    def resolve(self, operation: Any, state: str) -> None:
        body = {"state": state, "evidence": "checked the upstream"}
        self.tenant.approver.call("POST", f"/v1/operations/{operation['id']}/resolve", body)

    def wait_for_record(self, event: str) -> Any:
        def find() -> list[Any]:
            records = self.tenant.auditor.call("GET", "/v1/audit")["items"]
            return [record for record in records if record["event"] == event]

        return wait_until(f"{event} is audited", find)[0]


def claim_without_digest(agent: Agent, key: str, content: str | None = None) -> Any:
    """Claim `agent.create` for approval in the legacy form, and return the operation."""
    content = content or "content application/json\n" + json.dumps(BODY, separators=(",", ":"))
    marker = {"request": f"POST {TICKETS}", "body_sha256": hashlib.sha256(content.encode()).hexdigest()}
    claim = {
        "key": key,
        "resource": "tickets/ops",
        "action": "create",
        "command": {"$gateway": marker},
        "needs_approval": True,
        "needs_subtree": False,
    }
    body = {"credential": agent.run.api.token, "request": claim}
    return agent.gateway.api.call("POST", "/v1/gateway/claim", body)["operation"]
