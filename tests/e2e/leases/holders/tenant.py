"""A tenant that isolates one test on a shared cluster."""

import json
import subprocess
import uuid
from typing import Any

from harness import Api, Cluster
from harness.api import HTTP


class Tenant:
    """Role tokens and one run. The CLI methods use the run's credential."""

    def __init__(self, cluster: Cluster, name: str | None = None) -> None:
        self.cluster = cluster
        self.name = name or f"t{uuid.uuid4().hex[:12]}"
        self.admin, self.orchestrator = self.role("admin"), self.role("orchestrator")
        self.run = self.new_run()
        self.env = cluster.cli_env(self.run.token)

    def role(self, role: str) -> Api:
        return self.cluster.role(role, tenant=self.name)

    def new_run(self) -> Api:
        return Api(self.cluster.urls, self.orchestrator.call("POST", "/v1/runs", {"name": "test"})["token"])

    def cli(self, *args: object, **env: str) -> subprocess.CompletedProcess[str]:
        """Run the CLI without checking its exit code."""
        return self.cluster.binaries.cli(*args, env=self.env | env, check=False)

    def cli_json(self, *args: object, **env: str) -> Any:
        """Run the CLI, assert that it succeeds and return its JSON output."""
        return json.loads(self.cluster.binaries.cli("--output", "json", *args, env=self.env | env).stdout)

    def leases(self, state: str = "held") -> Any:
        return self.admin.call("GET", f"/v1/leases?state={state}")["items"]

    def operations(self) -> Any:
        return self.admin.call("GET", "/v1/operations")["items"]

    def revoke(self, lease: Any) -> None:
        body = {"fence": lease["fence"], "reason": "test"}
        self.admin.call("POST", f"/v1/leases/{lease['id']}/revoke", body)

    def put_rules(self, *rules: Any) -> None:
        headers = self.admin.headers | {"If-Match": self.admin.send("GET", "/v1/policies").headers["etag"]}
        response = HTTP.put(f"{self.admin.urls[0]}/v1/policies", headers=headers, json={"rules": rules})
        assert response.is_success, response.text
