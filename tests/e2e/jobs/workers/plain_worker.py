"""Jobs over the HTTP API alone, for the tests of what a person on call sees and does."""

import itertools
from typing import Any, Literal

import httpx

from approvals.rules.tenant import Tenant
from harness import Api, wait_until

TARGET = "POST https://shop.test/orders"
ARGUMENTS, OTHER_ARGUMENTS = (f"sha256:{digit * 64}" for digit in "01")


def assign(tenant: Tenant, name: str, scope: str | None = None, **fields: Any) -> str:
    write_set = [{"scope": scope or f"orders/{name}", "mode": "exclusive"}]
    body = {"job": name, "write_set": write_set, "strict": True, **fields}
    return str(tenant.orchestrator.call("POST", "/v1/assignments", body)["id"])


def read(tenant: Tenant, job: str) -> Any:
    return tenant.auditor.call("GET", f"/v1/assignments/{job}")


def end(tenant: Tenant, run: str, reason: str) -> None:
    tenant.orchestrator.call("POST", f"/v1/runs/{run}/end", {"reason": reason})


class Worker:
    """An attempt that records its steps as an SDK does, but sends no write."""

    def __init__(self, tenant: Tenant, job: str, **terms: Any) -> None:
        self._tenant, self._path, self._sequence = tenant, f"/v1/assignments/{job}", itertools.count(1)
        body = {"strict": True, "ttl_ms": 300_000, **terms}
        run = tenant.orchestrator.call("POST", f"{self._path}/take", body)
        self.lease = run["leases"][0]
        self.id, self.api = run["id"], Api(tenant.cluster.urls, run["token"])

    def try_record(self, **event: Any) -> httpx.Response:
        body = {"sequence": next(self._sequence), "event": event}
        return self.api.send("POST", f"{self._path}/history", body)

    def record(self, **event: Any) -> Any:
        response = self.try_record(**event)
        assert response.is_success, response.text
        return response.json()

    def begin(self, step: str, **fields: Any) -> Any:
        return self.record(begin={"step": step, "arguments": ARGUMENTS, **fields})

    def send(self, step: str, **fields: Any) -> Any:
        self.begin(step, **fields)
        return self.record(send={"step": step, "target": TARGET})["entry"]

    def confirm(self, entry: Any) -> None:
        finding = {"number": entry["number"], "sends": entry["sends"], "kind": "done", "status": 201}
        self.record(end={"step": entry["name"], "result": "null", "finding": finding})

    def write(self, step: str, **fields: Any) -> None:
        self.confirm(self.send(step, **fields))

    def request_approval(self, step: str, resource: str, **fields: Any) -> Any:
        """Return the operation of a run-once step whose deployment a rule holds for approval."""
        key = f"{step}-{self.id}"
        self.begin(step)
        self.record(send={"step": step, "key": key})
        claim = {"resource": resource, "action": "deploy", "command": step, **fields}
        operation = self.api.call("POST", "/v1/operations", claim, key)
        self.record(end={"step": step})
        return operation

    def fail(self) -> None:
        end(self._tenant, self.id, "failed")

    def release(self, how: Literal["finish", "pause"], **body: Any) -> None:
        self.api.call("POST", f"{self._path}/{how}", body)
        end(self._tenant, self.id, how)


def expire(tenant: Tenant, name: str) -> str:
    """Assign a job that no worker takes."""
    job = assign(tenant, name, expires_in_ms=1000)
    wait_until("the job expires", lambda: read(tenant, job)["state"] == "expired")
    return job


def expire_half_done(tenant: Tenant, name: str) -> str:
    # The write has an assignment of its own, so that the worker does not race with the expiry.
    worker = Worker(tenant, assign(tenant, name))
    worker.write("pay")
    worker.release("pause")
    return expire(tenant, name)


def retry_with_other_arguments(tenant: Tenant, job: str) -> None:
    worker = Worker(tenant, job)
    assert worker.try_record(begin={"step": "pay", "arguments": OTHER_ARGUMENTS}).is_client_error
    worker.fail()


def change_arguments(tenant: Tenant, name: str) -> str:
    """Return a job that is stuck at its finished step `pay`."""
    job = assign(tenant, name)
    worker = Worker(tenant, job)
    worker.write("pay")
    worker.fail()
    retry_with_other_arguments(tenant, job)
    return job
