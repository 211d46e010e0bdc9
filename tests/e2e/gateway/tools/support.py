"""The test's side of the mock server, and gateways that have it as the upstream `notes`."""

import json
import ssl
import sys
import threading
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from approvals.rules.tenant import Run, Tenant
from harness import wait_until
from harness.gateway import Gateway

from . import mock_server
from .hosts import RawHost, SdkHost, sdk_host
from .mock_server import HttpServer, Step, Store

UNKNOWN = "outcome_unknown"
# A kind of server is a transport (stdio, json or sse) and an era (legacy, modern or both).
STDIO = "stdio legacy"
SHARED = "mcp.per_run = false"
HOLD = Step(hold=True)


def tool(name: str, **properties: Any) -> dict[str, Any]:
    properties = {"path": {"type": "string"}, "text": {"type": "string"}, **properties}
    schema = {"type": "object", "properties": properties, "required": ["path"]}
    return {"name": name, "description": f"The tool {name}.", "inputSchema": schema}


TOOLS = [tool("read"), tool("write"), tool("unlisted"), tool("book", slot={"type": "integer"})]


def returns(text: str, **members: Any) -> Step:
    return Step(result=json.dumps({"content": [{"type": "text", "text": text}], **members}))


def raises(code: int, message: str = "scripted") -> Step:
    return Step(error=json.dumps({"code": code, "message": message}))


def is_alive(pid: int) -> bool:
    with suppress(FileNotFoundError, ProcessLookupError):
        return Path(f"/proc/{pid}/stat").read_text().rsplit(") ", 1)[1][0] != "Z"
    return False


class Mock(Store):
    """A mock server. The gateway starts one on standard I/O; one on HTTP runs in this process."""

    http: HttpServer | None = None
    # Whether all runs use one child.
    is_shared = False

    def __init__(self, directory: Path, kind: str, tls: ssl.SSLContext | None = None, **settings: Any):
        super().__init__(directory)
        directory.mkdir()
        (directory / "running").touch()
        transport, era = kind.split()
        self.update(**{"era": era, "tools": TOOLS, **settings})
        self.command = [sys.executable, "-IS", mock_server.__file__, str(directory)]
        if transport != "stdio":
            self.http = HttpServer(self, streams=transport == "sse")
            if tls:
                self.http.socket = tls.wrap_socket(self.http.socket, server_side=True)
            self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.http.server_port}/mcp"
            threading.Thread(target=self.http.serve_forever, args=(0.02,), daemon=True).start()

    def close(self) -> None:
        self.release()
        (self.directory / "running").unlink(missing_ok=True)
        if self.http:
            self.http.shutdown()
            self.http.server_close()

    @property
    def calls(self) -> list[Any]:
        return self.events("tools/call")

    @property
    def arguments(self) -> list[Any]:
        return [call["message"]["params"]["arguments"] for call in self.calls]

    @property
    def sessions(self) -> list[Any]:
        """The child's process ID for each call."""
        return [call["pid"] for call in self.calls]

    @property
    def pids(self) -> list[int]:
        return [start["pid"] for start in self.events("start")]

    @property
    def cancellations(self) -> list[Any]:
        """Both forms of a cancellation: a notification, and a closed connection."""
        return self.events("notifications/cancelled") + self.events("disconnect")

    def wait_for(self, count: int = 1, event: str = "tools/call") -> Any:
        """Wait for the event with this number, counted from 1."""
        return wait_until(f"the server has {count} of {event}", lambda: self.events(event)[count - 1 :])[0]

    def change_tool(self, name: str, **members: Any) -> None:
        self.update(tools=[each | members if each["name"] == name else each for each in TOOLS])

    def table(self, options: str = "", write: str = "", read: str = "", name: str = "notes") -> str:
        """Return the upstream. `options`, `write` and `read` are TOML for it and for those two tools."""
        source = f'mcp.url = "{self.url}"' if self.http else f"mcp.command = {json.dumps(self.command)}"
        source += f"\n{SHARED}" if self.is_shared else ""
        tools = {"read": f'kind = "read"\n{read}', "write": write, "book": ""}
        tables = [tool_table(name, tool, f"{name}/{{/path}}", extra) for tool, extra in tools.items()]
        return "".join([f"[upstreams.{name}]\n{source}\n{options}\n", *tables])


def tool_table(upstream: str, tool: str, resource: str, options: str = "") -> str:
    return f'[upstreams.{upstream}.tools."{tool}"]\nresource = "{resource}"\n{options}\n'


@dataclass(frozen=True)
class Site:
    """The replicas of one tenant in front of a mock."""

    tenant: Tenant
    server: Mock
    replicas: Sequence[Gateway]
    cleanup: ExitStack
    runs: list[Run] = field(default_factory=list)

    @property
    def gateway(self) -> Gateway:
        return self.replicas[0]

    def run(self, **fields: Any) -> Run:
        self.runs.append(run := Run(self.tenant, **fields))
        return run

    def end(self, run: Run) -> None:
        self.tenant.orchestrator.call("POST", f"/v1/runs/{run.id}/end", {"reason": "done"})

    def restart(self) -> None:
        """Kill the first replica, and start it again at the same address."""
        self.gateway.kill()
        self.gateway.start()

    def url(self, replica: int = 0, upstream: str = "notes") -> str:
        return f"{self.replicas[replica].url}/{upstream}/mcp"

    def raw(
        self, replica: int = 0, *, run: Run | None = None, upstream: str = "notes", modern: bool = False
    ) -> RawHost:
        """Return a raw host, by default of a new run."""
        host = RawHost(self.url(replica, upstream), (run or self.run()).api.token, modern)
        return host if modern else host.initialized()

    def host(
        self, replica: int = 0, *, run: Run | None = None, upstream: str = "notes", modern: bool = False
    ) -> SdkHost:
        """Return the official client, by default for a new run."""
        token = (run or self.run()).api.token
        return self.cleanup.enter_context(sdk_host(self.url(replica, upstream), token, modern=modern))

    def _listed(self) -> list[Any]:
        return sorted(self.tenant.auditor.items("/v1/operations"), key=lambda each: each["created_at"])

    def operations(self) -> list[Any]:
        return [self.tenant.auditor.call("GET", f"/v1/operations/{each['id']}") for each in self._listed()]

    def states(self) -> list[str]:
        return [operation["state"] for operation in self._listed()]

    def wait_for_state(self, state: str) -> Any:
        """Wait until an operation has this state, and return it."""
        return wait_until(
            f"an operation is {state}", lambda: [it for it in self.operations() if it["state"] == state]
        )[0]

    def cli(self, *args: object, check: bool = True) -> Any:
        """Run `ringfence gateway ARGS` with the first replica's configuration."""
        return self.gateway.binaries.cli("gateway", *args, "--config", self.gateway.config_file, check=check)
