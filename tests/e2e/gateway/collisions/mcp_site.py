"""mcp-server-sqlite and the filesystem server, which the tests of a module share."""

import os
import sqlite3
import sys
from contextlib import ExitStack, closing
from functools import cached_property
from pathlib import Path
from subprocess import CompletedProcess
from typing import Any
from uuid import uuid4

from approvals.rules.tenant import Run, Tenant
from harness import Cluster
from harness.gateway import Gateway

from ..presets.github_stripe_support import installed
from ..real.support import on_free_port
from ..tools.real.hosts import Endpoint, Host, PythonHost, text
from ..tools.real.servers import combined, filesystem, with_settings
from .recorder import RECORD
from .replay import stdio_tap
from .replay.capture import Capture

SQLITE_READS = ("read_query", "list_tables", "describe_table")
ACCOUNTS = """
    DROP TABLE IF EXISTS accounts;
    CREATE TABLE accounts (id INTEGER, balance INTEGER);
    INSERT INTO accounts VALUES (1, 100), (2, 0);
"""


def call(host: Host, tool: str, arguments: Any) -> CompletedProcess[str]:
    """Return a tool's result in the form of a command's."""
    result = host.call(tool, arguments)
    return CompletedProcess([tool], int(result.get("isError", False)), text(result), "")


class Site:
    """The upstreams `db` and `notes` as drafted, except that the read tools of `db` are marked."""

    def __init__(self, directory: Path, cluster: Cluster, cleanup: ExitStack) -> None:
        self.tenant, self.notes = Tenant(cluster), directory / "notes"
        self._directory, self._database, self._cleanup = directory, directory / "bank.db", cleanup
        self._direct: dict[str, Host] = {}
        self._log = directory / "stdio.jsonl"
        self.notes.mkdir()
        sqlite = str(installed("mcp", "../mcp-sqlite/bin/mcp-server-sqlite"))
        self._commands = {"db": [sqlite, "--db-path", str(self._database)], "notes": filesystem(self.notes)}
        self.drafts = {
            name: cluster.binaries.cli("gateway", "init", "--mcp", "--name", name, "--", *self._server(name))
            for name in self._commands
        }
        self.config = on_free_port(combined(*(draft.stdout for draft in self.drafts.values())))
        for tool in SQLITE_READS:
            self.config = with_settings(self.config, f"db.tools.{tool}", 'kind = "read"')

    @cached_property
    def gateway(self) -> Gateway:
        gateway = Gateway(self._directory / "gateway", self.tenant.cluster, self.config, {}, self.tenant.name)
        self._cleanup.callback(gateway.kill)
        return gateway.start()

    def reset(self) -> None:
        with closing(sqlite3.connect(self._database)) as connection:
            connection.executescript(ACCOUNTS)
        for file in self.notes.iterdir():
            file.unlink()
        for name in ("plan.txt", "other.txt"):
            (self.notes / name).write_text("first\nsecond\n")

        # Otherwise a write without a read would conflict with the last edit of the previous test.
        run = Run(self.tenant)
        for resource in ("db/all", "notes/all", "notes/paths/plan.txt", "notes/paths/other.txt"):
            lease = run.api.acquire(resource)["id"]
            operation = run.claim(resource=resource, action="reset", lease=lease)
            run.start(operation)
            run.complete(operation)
            run.api.call("DELETE", f"/v1/leases/{lease}")

    def state(self) -> dict[str, Any]:
        """Return the content of each file, and the `balance` of the first account."""
        with closing(sqlite3.connect(self._database)) as connection:
            [(balance,)] = connection.execute("SELECT balance FROM accounts WHERE id = 1")
        return {"balance": balance, **{file.name: file.read_text() for file in self.notes.iterdir()}}

    def direct(self, upstream: str) -> Host:
        """Return a host with its own server process."""
        if upstream not in self._direct:
            self._direct[upstream] = self._connect(Endpoint(command=self._commands[upstream]), self._cleanup)
        return self._direct[upstream]

    def fenced(self, upstream: str, name: str, cleanup: ExitStack, capture: Capture) -> Host:
        """Return the host of a new run."""
        token = self._start_run(name, cleanup)
        return self._connect(Endpoint(f"{self._tapped_url(capture)}/{upstream}/mcp", token), cleanup)

    def confined(self, upstream: str, name: str, cleanup: ExitStack, capture: Capture) -> Host:
        """Return the host of a new run, whose server is `ringfence mcp` under `exec --confine`."""
        cluster, directory = self.tenant.cluster, self._directory / f"work-{uuid4()}"
        directory.mkdir()
        command = ["env", "-C", str(directory), str(cluster.binaries.ringfence), "exec", "--confine"]
        command += ["--gateway", self._tapped_url(capture), "--", "ringfence", "mcp", "--upstream", upstream]
        env = cluster.cli_env(self._start_run(name, cleanup))
        return self._connect(Endpoint(command=command, env=env), cleanup)

    def _start_run(self, name: str, cleanup: ExitStack) -> str:
        """Return a run's credential. Until the run ends, it has one of the gateway's 32 programs."""
        run = Run(self.tenant, name=name)
        cleanup.callback(self.tenant.admin.call, "POST", f"/v1/runs/{run.id}/revoke", {"reason": "done"})
        return str(run.api.token)

    def _server(self, upstream: str) -> list[str]:
        tap = [sys.executable, "-IS", stdio_tap.__file__, str(self._log), upstream]
        return [*(tap if os.environ.get(RECORD) else []), *self._commands[upstream]]

    def _tapped_url(self, capture: Capture) -> str:
        capture.traffic.config, capture.stdio_log = self.config, self._log
        capture.traffic.aliases[str(self._directory)] = "/srv"
        return capture.tap_gateway(self.gateway.url)

    def _connect(self, endpoint: Endpoint, cleanup: ExitStack) -> Host:
        host = cleanup.enter_context(closing(PythonHost(self._directory / f"host-{uuid4()}", "legacy")))
        host.connect(endpoint)
        return host
