"""The cluster that `ringfence up` starts, as the guides tell their reader to."""

import json
from pathlib import Path
from typing import Any

from .api import HTTP, Api
from .binaries import Binaries
from .process import Process
from .wait import wait_until


class LocalCluster:
    """A cluster under `ringfence up`. `directory` is the value for RINGFENCE_DIR."""

    def __init__(self, parent: Path, binaries: Binaries, *options: str, nodes: int = 1) -> None:
        self.directory = parent / "ringfence-data"
        command = [binaries.ringfence, "up", "--port", 0, "--nodes", nodes, "--dir", self.directory, *options]
        self.process = process = Process(command, parent / "up")
        try:
            wait_until("the cluster is ready", lambda: "ready " in process.stdout or not process.running)
            assert process.running, process.stderr
        except BaseException:
            self.close()
            raise
        details = json.loads((self.directory / "cluster.json").read_text())
        self.url: str = details["nodes"][0]["api"]
        self._tokens: dict[str, str] = details["tokens"]

    def role(self, role: str) -> Api:
        if role not in self._tokens:
            body = {"name": role, "role": role, "tenant": "default"}
            self._tokens[role] = self.role("operator").call("POST", "/v1/tokens", body)["secret"]
        return Api([self.url], self._tokens[role])

    def run(self) -> Api:
        """Create a run and return its credential."""
        return Api([self.url], self.role("orchestrator").call("POST", "/v1/runs", {"name": "test"})["token"])

    def set_rules(self, *rules: dict[str, Any]) -> None:
        """Replace the policy."""
        admin = self.role("admin")
        headers = admin.headers | {"If-Match": admin.send("GET", "/v1/policies").headers["etag"]}
        response = HTTP.put(f"{self.url}/v1/policies", headers=headers, json={"rules": rules})
        assert response.is_success, response.text

    def approve(self) -> Any:
        """Wait for a pending approval, approve it and return it."""
        approver = self.role("approver")
        [approval, *_] = wait_until(
            "an approval is pending", lambda: approver.items("/v1/approvals", state="pending")
        )
        body = {"fingerprint": approval["fingerprint"]}
        approver.call("POST", f"/v1/approvals/{approval['id']}/approve", body)
        return approval

    def reset(self) -> None:
        """Remove the policy and revoke all runs, so that they do not block the next test."""
        self.set_rules()
        admin = self.role("admin")
        for run in admin.items("/v1/runs", state="active"):
            admin.call("POST", f"/v1/runs/{run['id']}/revoke", {"reason": "the test has ended"})

    def close(self) -> None:
        self.process.stop()
