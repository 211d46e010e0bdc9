"""Writes a node that is killed with open work: sagas, non-strict assignments and a paused job."""

import json
from contextlib import closing
from pathlib import Path
from typing import Any

from harness import Api, Cluster
from harness.api import HTTP

from ..replication import CONFIG, append_entries, snapshots
from ..workload import HOUR_MS, Json, lease_request, operation_request
from .build import Build
from .files import pack_node, write_json

RULES = [{"scope": "saga/approved/**", "approval": "per_operation", "approve_within_ms": HOUR_MS}]
STEP = {"step": "reserve", "arguments": f"sha256:{0:064}"}
READ_POSITIONS = json.dumps({"http://shop.test": "1a2c6f0e4d87be01c53f.00000000002f1"})


def write(build: Build, scratch: Path, output: Path) -> None:
    with closing(Cluster(scratch, build.binaries, 1, CONFIG)) as cluster:
        [node] = cluster.start().nodes
        records = {"snapshot": OpenWork(cluster, "snapshot").leave()}
        append_entries(cluster, cluster.run(), 250)
        node.stop()
        before = snapshots(node)
        node.config["raft.snapshot_every"] = 200_000
        node.start().wait_ready()

        records["log"] = OpenWork(cluster, "log").leave()
        write_json(scratch / "open-work.json", records)
    assert before and snapshots(node) == before, "the last tenant must be in the log only"
    pack_node(output / "open-work.tar.xz", cluster, scratch / "open-work.json")


class OpenWork:
    """Fills a new tenant. `leave` returns its tokens, and each object as the release has shown it."""

    def __init__(self, cluster: Cluster, tenant: str) -> None:
        self._urls = cluster.urls
        roles = ("admin", "orchestrator", "approver")
        self._tokens = {role: cluster.role(role, tenant=tenant).token for role in roles}

    def leave(self) -> Json:
        admin = self._api("admin")
        headers = admin.headers | {"If-Match": admin.send("GET", "/v1/policies").headers["etag"]}
        HTTP.put(f"{self._urls[0]}/v1/policies", headers=headers, json={"rules": RULES}).raise_for_status()

        names = ("queued", "approved", "running", "interrupted", "finished")
        return {
            "sagas": {name: self._saga(name) for name in names},
            "assignments": {name: self._assignment(name) for name in ("reserved", "taken", "unwanted")},
            "paused": self._paused_job(),
            "tokens": self._tokens,
        }

    def _saga(self, name: str) -> Json:
        """Each saga has a run of the same name, whose lease covers its steps."""
        terms = {"name": name, "lifetime_ms": 24 * HOUR_MS}
        self._tokens[name] = self._api("orchestrator").call("POST", "/v1/runs", terms)["token"]
        run = self._api(name)
        lease = run.acquire(f"saga/{name}/**", ttl_ms=HOUR_MS)["id"]

        undo = {"action": "rollback", "command": {"artifact": "1.4.1"}}
        steps = [operation_request(f"saga/{name}/{each}", compensation=undo) for each in "ab"]
        body = operation_request(f"saga/{name}/a", command=None, steps=steps)
        saga = run.call("POST", "/v1/operations", body)
        path = f"/v1/operations/{saga['id']}"
        if name == "approved":
            decision = {"fingerprint": saga["fingerprint"], "valid_for_ms": HOUR_MS}
            self._api("approver").call("POST", f"/v1/approvals/{saga['approval']}/approve", decision)
        if name in ("running", "interrupted", "finished"):
            run.call("POST", f"{path}/start", {"lease": lease})
        if name == "finished":
            run.call("POST", f"{path}/complete", {"state": "succeeded"})
        return {"lease": lease, "shown": run.call("GET", path)}

    def _assignment(self, name: str) -> Any:
        path = self._assign(name)
        if name == "taken":
            self._take(name, path)
        return self._api("orchestrator").call("GET", path)

    def _paused_job(self) -> Any:
        path = self._assign("paused", strict=True)
        worker = self._take("paused", path, strict=True)
        end = {"step": STEP["step"], "result": "7", "read_positions": READ_POSITIONS}
        for sequence, event in enumerate([{"begin": STEP}, {"end": end}], 1):
            worker.call("POST", f"{path}/history", {"sequence": sequence, "event": event})
        worker.call("POST", f"{path}/pause", {})
        return self._api("orchestrator").call("GET", path)

    def _assign(self, name: str, **fields: Any) -> str:
        body = {"job": name, "write_set": lease_request(f"job/{name}")["write_set"], "expires_in_ms": HOUR_MS}
        assignment = self._api("orchestrator").call("POST", "/v1/assignments", body | fields)
        return f"/v1/assignments/{assignment['id']}"

    def _take(self, name: str, path: str, **fields: Any) -> Api:
        run = self._api("orchestrator").call("POST", f"{path}/take", {"ttl_ms": HOUR_MS, **fields})
        self._tokens[name] = run["token"]
        return self._api(name)

    def _api(self, actor: str) -> Api:
        return Api(self._urls, self._tokens[actor])
