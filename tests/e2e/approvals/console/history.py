"""Leases, waiters and writes for the tests of the lease, timeline, run and activity pages."""

import http.client
import json
import threading
from collections.abc import Sequence
from contextlib import ExitStack, closing
from typing import Any
from urllib.parse import urlsplit

from approvals.rules.tenant import Run, Tenant
from harness import wait_until
from harness.api import HTTP
from jobs.workers.plain_worker import Worker

POLICY = "notification-policy/prod-alerts"
ORDER = "orders/1042"
HOSTILE = "<img src=x onerror=alert(1)>\u202eevil\u200b"
HOSTILE_SHOWN = r"<img src=x onerror=alert(1)>\u{202e}evil\u{200b}"


def holder(tenant: Tenant, name: str, scope: str, mode: str = "exclusive", **fields: Any) -> Run:
    run = Run(tenant, name=name)
    run.lease = run.api.acquire(scope, mode, **fields)
    return run


def enqueue(
    tenant: Tenant, run: Run, scope: str | None, cleanup: ExitStack, pool: Sequence[str] = (), **terms: Any
) -> Any:
    """Keep the run waiting for a scope or a pool until the test ends, and return its waiting lease."""
    field, scopes = ("pool", pool) if pool else ("write_set", [str(scope)])
    entries = [{"scope": each, "mode": "exclusive"} for each in scopes]
    body = {"write_set": [], field: entries, "ttl_ms": 300_000, "wait_ms": 300_000, **terms}
    url = f"{run.api.urls[0]}/v1/leases"
    options = {"headers": run.api.headers, "json": body, "timeout": 310}
    thread = threading.Thread(target=HTTP.post, args=(url,), kwargs=options)
    thread.start()
    cleanup.callback(thread.join)
    cleanup.callback(tenant.admin.send, "POST", f"/v1/runs/{run.id}/revoke", {"reason": "test ended"})
    path = f"/v1/leases?run={run.id}&state=waiting"
    return wait_until("the run waits", lambda: tenant.admin.call("GET", path)["items"])[0]


def crowd(tenant: Tenant, scope: str, size: int, cleanup: ExitStack) -> None:
    """Keep many runs waiting. Each stays in the queue for as long as its connection is open."""

    def count_waiting() -> int:
        return int(tenant.admin.call("GET", "/v1/summary")["waiting_leases"])

    total = count_waiting() + size
    body = {"write_set": [{"scope": scope, "mode": "exclusive"}], "ttl_ms": 300_000, "wait_ms": 300_000}
    for _ in range(size):
        api = Run(tenant, name="crowd").api
        connection = cleanup.enter_context(closing(http.client.HTTPConnection(urlsplit(api.urls[0]).netloc)))
        connection.request(
            "POST", "/v1/leases", json.dumps(body), api.headers | {"Content-Type": "application/json"}
        )
    wait_until("all wait", lambda: count_waiting() == total)


def read_lease(tenant: Tenant, lease: Any) -> Any:
    return tenant.admin.call("GET", f"/v1/leases/{lease['id']}")


def release(run: Run) -> None:
    run.api.call("DELETE", f"/v1/leases/{run.lease['id']}")


def receipt(tenant: Tenant, run: Run | Worker, stage: str, resource: str = POLICY, **fields: Any) -> None:
    """Report a write. Like a guard's receipt, it names no operation or key by default."""
    grant = {"run": run.id, "lease": run.lease["id"], "fence": run.lease["fence"]}
    tenant.target.call("POST", "/v1/audit", {"stage": stage, "resource": resource, **grant, **fields})


def audited(tenant: Tenant, event: str) -> Any:
    """Return the tenant's only record of an event."""

    def records() -> list[Any]:
        items = tenant.auditor.call("GET", "/v1/audit?limit=1000")["items"]
        return [record for record in items if record["event"] == event]

    [record] = wait_until(f"the journal has {event}", records)
    return record


def collide(tenant: Tenant, cleanup: ExitStack, successor: str = "agent B") -> tuple[Run, Run]:
    """A writes and loses its lease to B. B writes and retries, and A's late write is rejected."""
    first = holder(tenant, "agent A", POLICY)
    receipt(tenant, first, "completed", precondition='"40"', resulting_etag='"41"')
    second = Run(tenant, name=successor)
    waiting = enqueue(tenant, second, POLICY, cleanup)
    revocation = {"fence": first.lease["fence"], "reason": "hung"}
    tenant.admin.call("POST", f"/v1/leases/{first.lease['id']}/revoke", revocation)
    second.lease = read_lease(tenant, waiting)
    for stage in ("completed", "replayed"):
        receipt(tenant, second, stage, precondition='"41"', resulting_etag='"42"')
    receipt(tenant, first, "rejected", precondition='"41"', error="stale_fence", status=409)
    return first, second


def start_charge(run: Run, key: str, **fields: Any) -> Any:
    operation = run.claim(
        key, **{"resource": ORDER, "action": "charge", "command": {"cents": 4200}, **fields}
    )
    run.start(operation)
    return operation


def charge_receipt(tenant: Tenant, run: Run, operation: Any, stage: str, **fields: Any) -> None:
    receipt(tenant, run, stage, ORDER, action="charge", fingerprint=operation["fingerprint"], **fields)
