"""The runs and tokens of a recorded history, and their requests to a transparent gateway."""

from abc import ABC, abstractmethod
from typing import Any

import httpx

from gateway.tools.hosts import RawHost
from harness import Api, Cluster
from harness.api import HTTP
from harness.gateway import Gateway, Received

from ..shop import Write, assert_executes
from ..state import assert_preserved, stable
from ..workload import HOUR_MS, Json
from .upstreams import Upstreams


def new_record(cluster: Cluster, tenant: str, prefix: str) -> Json:
    """Create the actors of a history. Every path contains `prefix`, so histories can share a tenant."""
    roles = {
        role: cluster.role(role, tenant=tenant) for role in ("admin", "orchestrator", "approver", "auditor")
    }
    tokens = {role: api.token for role, api in roles.items()}
    runs = {}
    for name, authority in {"writer": "write", "rival": "write", "proposer": "propose"}.items():
        body = {"name": name, "authority": authority, "lifetime_ms": 24 * HOUR_MS}
        run = roles["orchestrator"].call("POST", "/v1/runs", body)
        tokens[name], runs[name] = run["token"], run["id"]
    return {
        "prefix": prefix,
        "tokens": tokens,
        "runs": runs,
        "finished": [],
        "rejected": [],
        "operations": {},
    }


class Actors(ABC):
    """The steps that all kinds of history share. An actor is a name in the record's `tokens`."""

    def __init__(self, cluster: Cluster, gateway: Gateway, upstreams: Upstreams, record: Json) -> None:
        self._urls, self._gateway, self._upstreams, self._record = cluster.urls, gateway, upstreams, record
        self._prefix = record["prefix"]

    @abstractmethod
    def leave(self) -> Json:
        """Make the history's requests, and return its record."""

    @abstractmethod
    def resume(self) -> None:
        """Check the record, possibly through another build."""

    def _save(self) -> Json:
        """Add the state of the upstreams and the operations to the record."""
        objects = self._upstreams.shop.objects
        self._record["objects"] = {path: each for path, each in objects.items() if self._prefix in path}
        self._record["sessions"] = sorted(self._upstreams.sessions)
        listed = self._actor("auditor").items("/v1/operations", limit=1000)
        own = [each["id"] for each in listed if self._prefix in each["resource"]]
        self._record["shown"] = [stable(self._operation(each)) for each in own]
        return self._record

    def _restore(self) -> None:
        """Give the upstreams their recorded state, and assert that the operations are unchanged."""
        # The records of 0.1.2 have no such state.
        self._upstreams.shop.objects |= self._record.get("objects", {})
        self._upstreams.sessions.update(self._record.get("sessions", []))
        for operation in self._record["shown"]:
            assert_preserved(operation, self._operation(operation["id"]), operation["resource"])

    def _actor(self, name: str) -> Api:
        return Api(self._urls, self._record["tokens"][name])

    def _add_rules(self, *rules: Json) -> None:
        """Put rules before those of the tenant's other histories, unless their scopes have one."""
        admin = self._actor("admin")
        current = admin.send("GET", "/v1/policies")
        existing = current.json()["rules"]
        added = [rule for rule in rules if all(rule["scope"] != each["scope"] for each in existing)]
        url, headers = f"{admin.urls[0]}/v1/policies", admin.headers | {"If-Match": current.headers["etag"]}
        HTTP.put(url, headers=headers, json={"rules": added + existing}).raise_for_status()

    def _approve(self, operation: Json) -> None:
        decision = {"fingerprint": operation["fingerprint"], "valid_for_ms": HOUR_MS}
        self._actor("approver").call("POST", f"/v1/approvals/{operation['approval']}/approve", decision)

    def _execute(self, actor: str, write: Write) -> httpx.Response:
        before, response = self._sent(), self._send(actor, write)
        assert_executes(response, write)
        assert self._sent() == before + 1, write
        return response

    def _send(self, actor: str, write: Write) -> httpx.Response:
        return write.send(self._gateway, self._actor(actor))

    def _call_tool(self, actor: str, tool: str, **arguments: Any) -> Any:
        host = RawHost(f"{self._gateway.url}/notes/mcp", self._actor(actor).token, modern=True)
        return host.call(tool, path=self._prefix, **arguments)

    def _operation(self, operation_id: str) -> Any:
        return self._actor("auditor").call("GET", f"/v1/operations/{operation_id}")

    def _writes(self) -> list[Received]:
        # Under a `discard` rule, the gateway fetches before a push, and a fetch is a POST.
        own = (request for request in self._upstreams.shop.writes if self._prefix in request.path)
        return [request for request in own if not request.path.endswith("/git-upload-pack")]

    def _sent(self) -> int:
        return len(self._writes())
