"""A workload with every kind of write request, with and without optional fields."""

import uuid
from contextlib import suppress
from typing import Any

import httpx

from harness import Api, wait_until
from harness.api import HTTP

Json = dict[str, Any]

HOUR_MS = 3_600_000
REASON = {"reason": "no longer needed"}
COMMAND = {"artifact": "1.4.2", "replicas": 3, "notes": ["größer", None, True, -7, 0.25, {"nested": 1e15}]}
RESULT = {"status": 201, "body": {"id": 9}, "reference": "deployment-9"}
POLICIES = {
    "registered": ["app/**", "deploy/**", "window/**", "batch/**", "release/**", "notification-policy/**"],
    "retention_days": {"default": 90, "financial": 3660},
    "rules": [
        {
            "scope": "deploy/**",
            "actions": ["deploy", "rollback"],
            "approval": "per_operation",
            "approve_within_ms": HOUR_MS,
            "one_at_a_time": True,
            "immutable": ["/artifact"],
            "exact": ["/replicas"],
            "reversible": True,
            "show": ["/artifact"],
            "retention": "financial",
        },
        {"scope": "release/approved", "approval": "per_operation"},
        {"scope": "window/**", "approval": "per_run"},
        {"scope": "batch/versioned/**", "lease": "forbidden", "approval": "none"},
        {
            "scope": "batch/jobs/**",
            "require": ["stall_ms", "max_hold_ms"],
            "max_ttl_ms": 60_000,
            "min_segments": 3,
            "business_key": "required",
        },
    ],
}


def lease_request(*scopes: str, mode: str = "exclusive", **fields: Any) -> Json:
    return {"write_set": [{"scope": scope, "mode": mode} for scope in scopes], "ttl_ms": HOUR_MS, **fields}


def operation_request(resource: str, **fields: Any) -> Json:
    return {"resource": resource, "action": "deploy", "command": COMMAND, **fields}


class Workload:
    """Runs in a new tenant. `keyed` collects the requests whose retry must be a replay."""

    def __init__(self, operator: Api, tenant: str) -> None:
        self.keyed: list[Json] = []
        self.tokens = {"operator": operator.token}
        self._urls = operator.urls
        self._tenant = tenant

    def run(self) -> "Workload":
        self._tokens_and_policies()
        self._runs()
        self._leases()
        self._ended_leases()
        self._wait_queue()
        self._operations()
        self._approvals()
        self._rejections()
        self._recoveries()
        self._taken_job()
        self._resolved_job()
        self._pools_and_extensions()
        self._job_of_a_worker()
        self._shared_run()
        self._receipts_with_changes()
        return self

    def api(self, actor: str) -> Api:
        return Api(self._urls, self.tokens[actor])

    def enqueue(self, scope: str) -> None:
        """Add a waiter for a held scope. Without a connection, it leaves the queue after a few seconds."""
        headers = self.api("rival").headers | {"Prefer": "respond-async"}
        body = lease_request(scope, wait_ms=300_000)
        assert HTTP.post(f"{self._urls[0]}/v1/leases", headers=headers, json=body).status_code == 202

    def _post(self, actor: str, path: str, body: Json) -> Any:
        return self.api(actor).call("POST", path, body)

    def _record(self, actor: str, path: str, body: Json) -> Any:
        api, key = self.api(actor), str(uuid.uuid4())
        response = api.call("POST", path, body, key)
        self.keyed.append({"token": api.token, "path": path, "key": key, "body": body, "response": response})
        return response

    def _reject(self, error: str, actor: str, path: str, body: Json, key: str | None = None) -> None:
        response = self.api(actor).send("POST", path, body, key)
        assert response.json().get("error") == error, f"{path}: expected {error}, got {response.text}"

    def _create_run(self, name: str, **fields: Any) -> str:
        run = self._record("orchestrator", "/v1/runs", {"name": name, **fields})
        self.tokens[name] = run["token"]
        return str(run["id"])

    def _claim(self, resource: str, **fields: Any) -> Any:
        return self._record("holder", "/v1/operations", operation_request(resource, **fields))

    def _wait_for(self, path: str, state: str) -> None:
        wait_until(f"{path} is {state}", lambda: self.api("admin").call("GET", path)["state"] == state)

    def _tokens_and_policies(self) -> None:
        for role in ("admin", "orchestrator", "approver", "auditor", "target"):
            body = {"name": role, "role": role, "tenant": self._tenant}
            self.tokens[role] = self._record("operator", "/v1/tokens", body)["secret"]
        admin = self.api("admin")
        self._record("admin", "/v1/tokens", {"name": "on-call", "role": "auditor"})
        revoked = self._post("admin", "/v1/tokens", {"name": "revoked", "role": "auditor"})
        admin.call("DELETE", f"/v1/tokens/{revoked['id']}")
        headers = admin.headers | {"If-Match": admin.send("GET", "/v1/policies").headers["etag"]}
        for policies, status in ((POLICIES, 200), ({"rules": []}, 412)):
            response = HTTP.put(f"{self._urls[0]}/v1/policies", headers=headers, json=policies)
            assert response.status_code == status, response.text

    def _runs(self) -> None:
        self._holder = self._create_run("holder", labels={"team": "payments"}, lifetime_ms=24 * HOUR_MS)
        self._rival = self._create_run("rival")
        self._create_run("proposer", authority="propose", allow=["app/drafts/**", "app/notes"])
        self._expiring_run = self._create_run("expired", lifetime_ms=1000)
        for verb in ("end", "revoke"):
            run = self._create_run(verb)
            self._post(verb, "/v1/leases", lease_request(f"app/{verb}"))
            self._record("orchestrator", f"/v1/runs/{run}/{verb}", REASON)

    def _leases(self) -> None:
        body = lease_request("app/eu/**", "deploy/eu/**", "window/night", purpose="roll out", wait_ms=1000)
        body["write_set"].append({"scope": "app/config", "mode": "shared", "actions": ["read", "list"]})
        body |= {"max_hold_ms": 2 * HOUR_MS, "stall_ms": HOUR_MS, "lock_delay_ms": 5000}
        self.lease = self._record("holder", "/v1/leases", body)
        self._record("orchestrator", "/v1/leases", lease_request("app/rival", run=self._rival))
        self._record("proposer", "/v1/leases", lease_request("app/notes", mode="optimistic"))
        lease = self.lease["id"]
        self._post("holder", f"/v1/leases/{lease}/renew", {})
        self._post("holder", f"/v1/leases/{lease}/renew", {"progress": 1})
        self._post("holder", f"/v1/runs/{self._holder}/heartbeat", {"progress": {lease: 2}, "grants": True})

    def _ended_leases(self) -> None:
        def acquire(name: str, **fields: Any) -> Any:
            return self._post("holder", "/v1/leases", lease_request(f"app/{name}", **fields))

        expired = acquire("expired", ttl_ms=1000, lock_delay_ms=60_000)
        stalled = acquire("stalled", stall_ms=1000)
        released, revoked = acquire("released"), acquire("revoked")
        self.api("holder").call("DELETE", f"/v1/leases/{released['id']}")
        revoke = f"/v1/leases/{revoked['id']}/revoke"
        self._reject("stale_fence", "admin", revoke, {"fence": released["fence"], **REASON})
        self._post("admin", revoke, {"fence": revoked["fence"], **REASON})
        self._record("rival", "/v1/leases", lease_request("app/revoked"))
        acquire("emergency")
        self._record("admin", "/v1/leases", lease_request("app/emergency", break_glass={"reason": "outage"}))
        renewals = [{"lease": self.lease["id"], "progress": 3}, {"lease": released["id"]}]
        self._post("holder", "/v1/leases/renew", {"leases": renewals, "grants": True})
        self._reject("lease_ended", "holder", f"/v1/leases/{released['id']}/renew", {})
        for lease in (expired, stalled):
            self._wait_for(f"/v1/leases/{lease['id']}", "ended")
        self._wait_for(f"/v1/runs/{self._expiring_run}", "expired")
        self._post("holder", f"/v1/runs/{self._holder}/heartbeat", {})

    def _wait_queue(self) -> None:
        url, headers = f"{self._urls[0]}/v1/leases", self.api("rival").headers
        body = lease_request("app/eu/abandoned", wait_ms=60_000, ttl_ms=1000)
        # The node reports this waiter as present (`Attend`), then as disconnected (`Absent`).
        with suppress(httpx.ReadTimeout):
            HTTP.post(url, headers=headers | {"Idempotency-Key": '"abandoned"'}, json=body, timeout=1.5)
        self._reject("write_set_conflict", "rival", "/v1/leases", lease_request("app/eu/late", wait_ms=300))
        for key in ("abandoned", "never-sent"):
            self._post("rival", "/v1/leases/cancel", {"key": key})
        self._reject("canceled", "rival", "/v1/leases", body, "never-sent")
        blocker = self._post("holder", "/v1/leases", lease_request("app/queued"))
        self.enqueue("app/queued")
        self._reject("deadlock", "holder", "/v1/leases", lease_request("app/rival", wait_ms=1000))
        self.api("holder").call("DELETE", f"/v1/leases/{blocker['id']}")

    def _operations(self) -> None:
        def start(name: str, **fields: Any) -> str:
            path = f"/v1/operations/{self._claim(f'app/eu/{name}', **fields)['id']}"
            self._post("holder", f"{path}/start", {"lease": self.lease["id"]})
            return path

        done = start("succeeded", business_key="order-1", expected_version="7")
        succeeded = self._record("holder", f"{done}/complete", {"state": "succeeded", "result": RESULT})
        self._reject("invalid_transition", "holder", f"{done}/cancel", {})
        self._post("holder", "/v1/operations", operation_request("app/eu/succeeded", business_key="order-1"))
        self._record("holder", f"{start('failed')}/complete", {"state": "failed"})
        self._record("holder", f"{start('unknown')}/unknown", {"detail": "timed out", "reference": "call-3"})
        resolved = start("resolved")
        self._record("holder", f"{resolved}/unknown", {})
        resolution = {"state": "succeeded", "result": RESULT, "evidence": {"log": "deployed"}}
        self._record("approver", f"{resolved}/resolve", resolution)
        self._record("holder", f"/v1/operations/{self._claim('app/eu/canceled')['id']}/cancel", {})
        running = self._claim("app/eu/running", lease=self.lease["id"])
        self._record("holder", f"/v1/operations/{running['id']}/start", {})
        self._claim("app/eu/succeeded", action="rollback", undoes=succeeded["id"])

    def _approvals(self) -> None:
        def approve(name: str, **fields: Any) -> Any:
            operation = self._claim(f"deploy/eu/{name}", expected_version='"1"')
            body = {"fingerprint": operation["fingerprint"], **fields}
            return self._record("approver", f"/v1/approvals/{operation['approval']}/approve", body)

        under_lease = {"lease": self.lease["id"]}
        approved = approve("approved", valid_for_ms=HOUR_MS)
        self._record("holder", f"/v1/operations/{approve('consumed')['operation_id']}/start", under_lease)
        self._record("approver", f"/v1/approvals/{self._claim('deploy/eu/denied')['approval']}/deny", REASON)
        pending = self._claim("deploy/eu/pending")
        self._reject("approval_pending", "holder", f"/v1/operations/{pending['id']}/start", under_lease)
        other = {"fingerprint": approved["fingerprint"]}
        self._reject("approval_mismatch", "approver", f"/v1/approvals/{pending['approval']}/approve", other)
        allowance = {"run": self._holder, "scopes": ["window/night"], "count": 3, "valid_for_ms": HOUR_MS}
        self._record("approver", "/v1/approvals", allowance | {"actions": ["deploy"]})
        self._claim("window/night", expected_version="1")
        approve("superseded", valid_for_ms=HOUR_MS)
        receipt = {
            "stage": "completed",
            "resource": "deploy/eu/superseded",
            "action": "deploy",
            "status": 200,
        }
        receipt |= {"precondition": '"1"', "resulting_etag": '"2"', "changed_fields": ["artifact"]}
        receipt |= {"run": self._holder, "fence": self.lease["fence"], "idempotency_key": "write-1"}
        self._post("target", "/v1/audit", receipt | under_lease)

    def _rejections(self) -> None:
        for error, actor, scope in [
            ("write_set_conflict", "rival", "app/config"),
            ("already_held", "rival", "app/rival"),
            ("outside_allowance", "proposer", "app/other"),
            ("scope_unknown", "rival", "unregistered/scope"),
            ("lease_forbidden", "rival", "batch/versioned/a"),
            ("forbidden", "auditor", "app/other"),
        ]:
            self._reject(error, actor, "/v1/leases", lease_request(scope))
        mutable = operation_request("deploy/eu/other", command=COMMAND | {"artifact": "latest"})
        self._reject("mutable_reference", "holder", "/v1/operations", mutable)
        self._reject(
            "operation_in_progress", "holder", "/v1/operations", operation_request("deploy/eu/pending")
        )
        first = self.keyed[0]
        changed = first["body"] | {"name": "other"}
        self._reject("fingerprint_conflict", "operator", first["path"], changed, first["key"])

    def _recoveries(self) -> None:
        under_lease = {"lease": self.lease["id"]}
        for verb in ("preempt", "requeue", "resume"):
            path = f"/v1/operations/{self._claim(f'app/eu/{verb}', business_key=verb)['id']}"
            if verb != "preempt":
                self._post("holder", f"{path}/start", under_lease)
            if verb == "resume":
                self._post("holder", f"{path}/unknown", {})
            self._record("holder", f"{path}/{verb}", under_lease)

        path = f"/v1/operations/{self._claim('app/eu/replaced')['id']}/cancel"
        assert self._post("holder", path, {"replaced": True})["cancel_reason"] == "replaced"

    def _taken_job(self) -> None:
        body = {"job": "migrate", "strict": True, "write_set": lease_request("app/assigned")["write_set"]}
        assignment = self._post("orchestrator", "/v1/assignments", body)["id"]
        terms = {"strict": True, "ttl_ms": HOUR_MS, "max_hold_ms": 2 * HOUR_MS, "stall_ms": HOUR_MS}
        self._record("orchestrator", f"/v1/assignments/{assignment}/take", terms)

    def _resolved_job(self) -> None:
        body = {"job": "review", "strict": True, "write_set": lease_request("app/reviewed")["write_set"]}
        path = f"/v1/assignments/{self._post('orchestrator', '/v1/assignments', body)['id']}"
        taken = self._post("orchestrator", f"{path}/take", {"strict": True, "ttl_ms": HOUR_MS})
        worker = Api(self._urls, taken["token"])
        events = [{"begin": {"step": "pay", "arguments": f"sha256:{0:064}"}}, {"end": {"step": "pay"}}]
        for sequence, event in enumerate(events, 1):
            worker.call("POST", f"{path}/history", {"sequence": sequence, "event": event})
        worker.call("POST", f"{path}/pause", {})

        decision = {"step": "pay", "outcome": "done", "evidence": "ticket 4711", "result": "7"}
        self._record("approver", f"{path}/resolve", decision)

    def _pools_and_extensions(self) -> None:
        self._record("orchestrator", f"/v1/runs/{self._holder}/extend", {"by_ms": HOUR_MS})
        pool = lease_request("app/rival", "app/pool/b")["write_set"]
        lease = self._record("holder", "/v1/leases", lease_request("app/pool/fixed", pool=pool))
        assert lease["chosen"] == "app/pool/b", lease

        pool = lease_request("app/pool/c", "app/rival", "app/pool/d")["write_set"]
        lease = self._record("holder", "/v1/leases", lease_request(pool=pool, pool_count=2))
        assert lease["members"] == ["app/pool/c", "app/pool/d"], lease

        job = {"job": "train", "strict": True, "write_set": lease_request("app/trained")["write_set"]}
        job |= {"pool": lease_request("app/pool/e", "app/pool/f")["write_set"], "pool_count": 2}
        job |= {"max_attempts": 3, "expires_in_ms": HOUR_MS}
        # The key of this request belongs to its `take`.
        self._record("orchestrator", "/v1/assignments", job | {"take": {"strict": True, "ttl_ms": HOUR_MS}})

    def _job_of_a_worker(self) -> None:
        token = self._record("admin", "/v1/tokens", {"name": "pool-1", "role": "worker"})
        self.tokens["worker"] = token["secret"]
        body = {"job": "export", "strict": True, "write_set": lease_request("app/exported")["write_set"]}
        body |= {"workers": ["pool-1"], "expires_in_ms": HOUR_MS}
        path = f"/v1/assignments/{self._post('orchestrator', '/v1/assignments', body)['id']}/take"
        for attempt in (1, 2):
            terms = {"strict": True, "ttl_ms": HOUR_MS, "queue_attempt": attempt}
            self._post("worker", path, terms | {"worker_name": f"host-{attempt}:4711"})

    def _shared_run(self) -> None:
        first = {"name": "checkout", "command": "first", "agent": "reviewer"}
        run = self._post("orchestrator", "/v1/shared-runs", first)["id"]
        self._post("orchestrator", "/v1/shared-runs", first | {"command": "concurrent"})
        self._post("orchestrator", "/v1/shared-runs", first | {"own": run, "has_ended": True})

    def _receipts_with_changes(self) -> None:
        receipt = {"resource": "app/eu/order", "action": "put", "run": self._holder, "writer": f"{7:032}"}
        change = {"resource": "app/eu/order", "kind": "edited", "replaced_version": "1", "version": "2"}
        change_lists = {"columns": ["orders.total"], "inserted": ["lines"], "deleted": ["lines"]}
        changes = {"changes": [change | change_lists], "change_count": 70, "change_scopes": ["app/eu/**"]}
        self._post("target", "/v1/audit", receipt | changes | {"stage": "completed", "transaction": "741"})

        edit = {"at": "2024-01-01T00:00:00.000Z", "actor": "ann", "columns": ["orders.total"]}
        conflict = {"resource": "app/eu/order", "read_version": "2", "current_version": "3", "edits": [edit]}
        rejection = {"stage": "rejected", "status": 412, "error": "stale_version", "conflicts": [conflict]}
        self._post("target", "/v1/audit", receipt | rejection)
