"""The freezes that one release leaves in force, and that a later one must enforce and lift."""

import time
from datetime import datetime, timedelta
from typing import Any

from harness import Api, Cluster
from harness.api import HTTP

from .state import assert_preserved, stable
from .workload import HOUR_MS, Json, operation_request

# Each has a lease.
RESOURCES = {"invoice/1", "order/7", "note/1"}
RULE = {"scope": "invoice/**", "approval": "per_operation", "approve_within_ms": HOUR_MS}
PAUSE = timedelta(milliseconds=200)


class Freezes:
    """The freezes of one tenant. `leave` fills a JSON record, and `resume` checks it."""

    def __init__(self, cluster: Cluster, record: Json | None = None, url: str | None = None) -> None:
        self._cluster, self._urls = cluster, [url] if url else cluster.urls
        self._record = record or {"tokens": {}, "leases": {}}

    def leave(self, tenant: str, is_whole_tenant: bool) -> Json:
        self._create_tenant(tenant)
        self._set("admin", True, "drill")
        self._set("approver", False, "the drill has ended")

        # The next freeze supersedes this request for approval.
        self._api("agent").call("POST", "/v1/operations", operation_request("invoice/1"))
        self._set("admin", True, "wrong totals", "invoice/**", "note/**")
        self._set("approver", True, "incident 42", "invoice/**")
        # The fixtures of 0.2.0 have `shop` as it is, and not as a subtree.
        self._set("approver", True, "größer", "order/7", "shop")
        # The retry has no effect, which a replay must repeat.
        for _ in range(2):
            self._set("admin", False, "notes are not affected", "note/**")
        self._set("admin", True, "false alarm", "order/7")
        self._lift(self._status()["freezes"][-1])
        self._leave_rejected_run()
        if is_whole_tenant:
            for actor, reason in {"admin": "leaked key", "approver": "another leaked key"}.items():
                self._api(actor).call("POST", "/v1/gateway/freeze", {"frozen": True, "reason": reason})
                self._set(actor, True, f"incident of the {actor}")

        self._record["frozen"] = sorted(RESOURCES if is_whole_tenant else RESOURCES - {"note/1"})
        self._assert_frozen(set(self._record["frozen"]))
        return self._record | {"shown": self._show()}

    def resume(self) -> None:
        assert_preserved(self._record["shown"], self._show())
        frozen = set(self._record["frozen"])
        self._assert_frozen(frozen)

        # The command fails if the freeze of the whole tenant still stops those scopes.
        self._unfreeze("--scope", "order/7", "--scope", "shop", check=frozen != RESOURCES)
        assert {freeze["scope"] for freeze in self._status()["freezes"]} - {None} == {"invoice/**"}
        self._assert_frozen(frozen if frozen == RESOURCES else frozen - {"order/7"})

        # Up to 0.2.0, a further freeze replaced the earlier one, and a rejection paused no run.
        if "rejected_run" in self._record:
            self._lift_first_of_two(frozen)
            self._lift_last_of_rejected_run()
        if remaining := self._status()["freezes"] + self._status()["gateway_freezes"]:
            self._unfreeze(*(str(freeze["number"]) for freeze in remaining))
        assert (self._status()["freezes"], self._status()["gateway"]) == ([], None)
        self._assert_frozen(set())

    def assert_restored(self) -> None:
        """A restore keeps the freezes of scopes, and adds one of the whole tenant."""
        old, new = (
            [freeze for freeze in status["freezes"] if freeze["scope"]]
            for status in (self._record["shown"]["status"], self._status())
        )
        assert_preserved(old, new)

    def _leave_rejected_run(self) -> None:
        """This run has no lease, so only the record of its rejection pauses it."""
        run = self._api("orchestrator").call("POST", "/v1/runs", {"name": "once", "lifetime_ms": HOUR_MS})
        claim = Api(self._urls, run["token"]).send("POST", "/v1/operations", operation_request("invoice/2"))
        assert claim.status_code == 403, claim.text
        self._record["rejected_run"] = run["id"]

    def _lift_first_of_two(self, frozen: set[str]) -> None:
        status = self._status()
        pairs = [[freeze for freeze in status["freezes"] if freeze["scope"]]]
        if frozen == RESOURCES:
            pairs += [
                [freeze for freeze in status["freezes"] if not freeze["scope"]],
                status["gateway_freezes"],
            ]

        for first, second in pairs:
            assert first["created_by"] != second["created_by"]
            self._lift(first)
            remaining = self._status()["freezes"] + self._status()["gateway_freezes"]
            assert first not in remaining and second in remaining, remaining
        self._assert_frozen(frozen if frozen == RESOURCES else {"invoice/1"})

    def _lift_last_of_rejected_run(self) -> None:
        """The run has stayed paused, so the end of its freeze gives it back the time that has passed."""

        def expiry() -> datetime:
            run = self._api("admin").call("GET", f"/v1/runs/{self._record['rejected_run']}")
            return datetime.fromisoformat(run["expires_at"])

        before = expiry()
        time.sleep(2 * PAUSE.total_seconds())
        self._lift(*self._status()["freezes"])
        assert expiry() - before > PAUSE

    def _create_tenant(self, tenant: str) -> None:
        for role in ("admin", "orchestrator", "approver", "auditor"):
            self._record["tokens"][role] = self._cluster.role(role, tenant=tenant).token
        headers = self._api("admin").headers | {"If-Match": '"0"'}
        HTTP.put(f"{self._urls[0]}/v1/policies", headers=headers, json={"rules": [RULE]}).raise_for_status()

        body = {"name": "agent", "lifetime_ms": 24 * HOUR_MS}
        self._record["tokens"]["agent"] = self._api("orchestrator").call("POST", "/v1/runs", body)["token"]
        for resource in sorted(RESOURCES):
            lease = self._api("agent").acquire(resource, ttl_ms=HOUR_MS, stall_ms=HOUR_MS)
            self._record["leases"][resource] = lease["id"]

    def _assert_frozen(self, resources: set[str]) -> None:
        agent = self._api("agent")
        for resource, lease in self._record["leases"].items():
            renewed = agent.call("POST", f"/v1/leases/{lease}/renew", {})
            claim = agent.request("POST", "/v1/operations", operation_request(resource))
            is_frozen = resource in resources
            assert bool(renewed.get("frozen")) == is_frozen, renewed
            assert claim.is_success != is_frozen, f"{resource}: {claim.text}"

    def _set(self, actor: str, frozen: bool, reason: str, *scopes: str) -> None:
        self._api(actor).call("POST", "/v1/freeze", {"frozen": frozen, "reason": reason, "scopes": scopes})

    def _lift(self, *freezes: Json) -> None:
        body = {"frozen": False, "reason": "resolved", "numbers": [freeze["number"] for freeze in freezes]}
        self._api("admin").call("POST", "/v1/freeze", body)

    def _unfreeze(self, *options: str, check: bool = True) -> None:
        self._cluster.cli("unfreeze", *options, token=self._record["tokens"]["admin"], check=check)

    def _show(self) -> Json:
        return {
            "status": self._status(),
            "approvals": stable(self._api("approver").items("/v1/approvals")),
            "audit": self._api("auditor").items("/v1/audit", limit=1000),
        }

    def _status(self) -> Any:
        return self._api("admin").call("GET", "/v1/freeze")

    def _api(self, actor: str) -> Api:
        return Api(self._urls, self._record["tokens"][actor])


def leave_freezes(cluster: Cluster, prefix: str, url: str | None = None) -> Json:
    """Freeze one new tenant as a whole, and some scopes of another. Return the record of each."""
    tenants = {f"{prefix}-whole": True, f"{prefix}-scoped": False}
    return {tenant: Freezes(cluster, url=url).leave(tenant, is_whole) for tenant, is_whole in tenants.items()}
