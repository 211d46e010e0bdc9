"""A minimal client for `ringfence mcp`."""

import itertools
import json
import subprocess
from pathlib import Path
from typing import Any

from harness import Api, Binaries
from harness.process import environment

from .workload import Json, lease_request, operation_request


class Mcp:
    """One server process with a run's credential."""

    def __init__(self, binaries: Binaries, run: Api, notebook: Path, gateway_url: str | None = None) -> None:
        env = {"RINGFENCE_URL": ",".join(run.urls), "RINGFENCE_TOKEN": run.token}
        if gateway_url:
            env["RINGFENCE_GATEWAY_URL"] = gateway_url
        self._ids = itertools.count(1)
        self._server = subprocess.Popen(
            [binaries.ringfence, "mcp", "--intent-store", notebook],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            env=environment(env),
        )
        client = {"name": "compat", "version": "1"}
        self._request("initialize", protocolVersion="2025-06-18", capabilities={}, clientInfo=client)
        self._send(method="notifications/initialized")

    def close(self) -> None:
        self._server.kill()
        self._server.communicate()

    def tool(self, name: str, **arguments: Any) -> Any:
        return self._request("tools/call", name=name, arguments=arguments)["structuredContent"]

    def claim(self, slot: str) -> Any:
        return self.tool("claim_operation", slot=slot, **operation_request(f"app/agent/{slot}"))

    def run_task(self) -> Json:
        """Leave a lease, a rejection, and a finished and a queued operation. Return the last responses."""
        held = self.tool("acquire_lease", **lease_request("app/agent/**"))
        key = self.claim("finished")["key"]
        self.tool("start_operation", key=key, lease=held["lease"]["id"])
        finished = self.tool("finish_operation", key=key, end="succeeded", status=200)
        assert finished["operation"]["state"] == "succeeded", finished
        rejected = self.tool("acquire_lease", **lease_request("unregistered/scope"))
        assert rejected["outcome"] == "refused", rejected
        return {"held": held, "finished": finished, "queued": self.claim("queued"), "rejected": rejected}

    def assert_resumes(self, responses: Json) -> None:
        """Assert that this server finds everything that `run_task` did in an earlier process."""
        for slot in ("finished", "queued"):
            before, after = responses[slot], self.claim(slot)
            assert (after["outcome"], after.get("key")) == ("replayed", before["key"]), after
            assert all(after["operation"][name] == before["operation"][name] for name in ("id", "state"))
        held, rejected = (self.tool("retry", key=responses[name]["key"]) for name in ("held", "rejected"))
        assert held["lease"]["id"] == responses["held"]["lease"]["id"], held
        assert rejected["outcome"] == "refused", rejected

    def write_through_gateway(self) -> list[Any]:
        """Send the same two writes at each call, and return the results."""
        bodies = {"object": {"b": [1.5, "größer"], "a": 8.0}, "text": '{"price": 10.10}'}
        return [
            self.tool(
                "http_request", method="POST", path=f"/shop/orders/mcp-{slot}?b=1&a=2", slot=slot, body=body
            )
            for slot, body in bodies.items()
        ]

    def _send(self, **message: Any) -> None:
        print(json.dumps({"jsonrpc": "2.0", **message}), file=self._server.stdin, flush=True)

    def _request(self, method: str, **params: Any) -> Any:
        assert self._server.stdout
        self._send(id=next(self._ids), method=method, params=params)
        response = json.loads(self._server.stdout.readline())
        assert "result" in response, response
        return response["result"]
