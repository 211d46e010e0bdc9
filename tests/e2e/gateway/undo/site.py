"""A gateway in front of stores, the runs that write through it, and the command that undoes them."""

import itertools
import json
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import httpx

from approvals.rules.tenant import Run, Tenant
from harness import Process
from harness.gateway import Gateway

from ..terminal.shell import Shell
from .stores import SECRETS, Branches, Send, Store

BACK = ("restored", "deleted", "as_before")
# An interrupted write settles after the sum of these.
SETTLES_SOON = "timeout_ms = 5000\nsettle_ms = 300"


def by_name(items: list[Any]) -> dict[str, Any]:
    """Index items by the last segment of their resources."""
    named = {item["resource"].removesuffix("/**").rpartition("/")[2]: item for item in items}
    assert len(named) == len(items), f"an object is listed twice: {items}"
    return named


class Report:
    """The output of a finished `run undo --output json`."""

    def __init__(self, process: Process) -> None:
        self.code, self.text = process.wait(180), process.stdout + process.stderr
        # pytest shows this if the test fails.
        print(self.text)
        self._events = [json.loads(line) for line in process.stdout.splitlines()]
        self.planned, self.applied = by_name(self.events("planned")), by_name(self.events("applied"))
        self.verdicts = {name: item["verdict"] for name, item in self.planned.items()}
        self.held = {name for name, item in self.planned.items() if item.get("is_held")}
        self.outcomes = {name: item["outcome"] for name, item in self.applied.items()}

    def events(self, kind: str) -> list[Any]:
        return [each for each in self._events if each["event"] == kind]

    @property
    def summary(self) -> Any:
        [summary] = self.events("summary")
        return summary

    def is_back(self, name: str) -> bool:
        return self.outcomes.get(name, self.verdicts[name]) in BACK


class Writer(Run):
    """A run. Its requests go to the site's first store by default."""

    def __init__(self, site: "Site", name: str) -> None:
        super().__init__(site.tenant, name=name)
        self.site = site

    def attempt(
        self, method: str, path: str, body: Any = None, headers: Any = None, store: Store | None = None
    ) -> httpx.Response:
        upstream = (store or self.site.store).upstream
        return self.site.gateway.request(self.api, method, f"/{upstream}{path}", body, None, headers)

    def send(self, *request: Any, **options: Any) -> httpx.Response:
        response = self.attempt(*request, **options)
        assert response.is_success, response.text
        return response

    def editing(self, store: Store, name: str) -> Send:
        """Read an object if the gateway requires that, and return the function that sends its write."""
        if self.site.unseen_changes == "reject" and isinstance(store, Branches):
            # Only a fetch of its commits would count as a read of a branch.
            self.api.call("POST", f"/v1/runs/{self.id}/accept", {"scope": f"{store.prefix}/{name}"})
        elif self.site.unseen_changes == "reject":
            self._read(store, name)

        def send(method: str, path: str, body: Any = None, headers: Any = None) -> httpx.Response:
            response = self.attempt(method, path, body, headers, store)
            if response.is_success:
                return response

            # A read that shows another writer's change counts only after a rejection.
            assert "stale_version" in response.text, response.text
            self._read(store, name)
            return self.send(method, path, body, headers, store=store)

        return send

    def _read(self, store: Store, name: str) -> None:
        assert self.attempt("GET", store.path(name), store=store).status_code in (200, 404)

    def set(self, **values: str | None) -> None:
        for name, value in values.items():
            self.site.store.write(self.editing(self.site.store, name), name, value)


class Site:
    """`options` is TOML for each upstream."""

    def __init__(
        self,
        tenant: Tenant,
        directory: Path,
        cleanup: ExitStack,
        *stores: Store,
        records: bool = True,
        unseen_changes: str = "reject",
        options: str = "",
    ) -> None:
        self.tenant, self.store, self.unseen_changes = tenant, stores[0], unseen_changes
        self._directory, self._cleanup, self._numbers = directory, cleanup, itertools.count(1)
        config = "".join(
            f"""[upstreams.{store.upstream}]
            url = "{store.relay.url}"
            unseen_changes = "{unseen_changes}"
            {"record_earlier_states = true" if records and not isinstance(store, Branches) else ""}
            {options}
            {store.settings}\n"""
            for store in stores
        )
        has_branches = any(isinstance(store, Branches) for store in stores)
        if has_branches and not tenant.admin.call("GET", "/v1/policies")["rules"]:
            # The bad run must be able to drop commits. Without `approval`, an undo still needs its own.
            tenant.set_rules({"scope": "code/**", "when": ["discard"]})
        self.gateway = Gateway(directory / "gateway", tenant.cluster, config, SECRETS, tenant.name)
        cleanup.callback(self.gateway.kill)
        self.gateway.start()

        self._profile = directory / "profile"
        self._profile.mkdir(mode=0o700)
        (self._profile / "profile.json").write_text(json.dumps({"urls": tenant.cluster.urls}))
        for role in ("orchestrator", "approver", "auditor"):
            (self._profile / f"{role}.token").write_text(getattr(tenant, role).token)

    def restart_with(self, tables: str) -> None:
        self.gateway.kill()
        self.gateway.configure(self.gateway.config_file.read_text() + tables)
        self.gateway.start()

    @contextmanager
    def run(self, name: str = "bad") -> Iterator[Writer]:
        """Create a run, and end it after the block."""
        writer = Writer(self, name)
        yield writer
        self.tenant.orchestrator.call("POST", f"/v1/runs/{writer.id}/end", {"reason": "done"})

    def ran(self, name: str = "bad", /, **values: str | None) -> str:
        """Return the ID of an ended run that wrote these values."""
        with self.run(name) as writer:
            writer.set(**values)
        return str(writer.id)

    @property
    def _env(self) -> dict[str, str]:
        return {"RINGFENCE_DIR": str(self._profile), "RINGFENCE_GATEWAY_URL": self.gateway.url}

    def terminal(self) -> Shell:
        """Open a terminal with a profile that can approve."""
        path = f"{self.gateway.binaries.ringfence.parent}:{os.defpath}"
        env = self._env | {"PATH": path, "HOME": str(self._directory)}
        shell = Shell(["env", "-i", *(f"{name}={value}" for name, value in env.items())])
        self._cleanup.callback(shell.close)
        return shell

    def cli(self, *args: object) -> Process:
        """Start a command with a profile that can approve."""
        command = [self.gateway.binaries.ringfence, *args]
        process = Process(command, self._directory / f"cli-{next(self._numbers)}", self._env)
        self._cleanup.callback(process.kill)
        return process

    def start_undo(self, run: str, *options: object) -> Process:
        """Start an undo, which may be a partial one."""
        partial = ["--partial"] if "--apply" in options else []
        return self.cli("run", "undo", run, "--output", "json", *options, *partial)

    def plan(self, run: str, *options: object) -> Report:
        report = Report(self.start_undo(run, *options))
        assert report.code == 0 and not report.applied
        return report

    def apply(self, run: str, *options: object, code: int = 0) -> Report:
        report = Report(self.start_undo(run, "--apply", *options))
        assert report.code == code
        assert report.summary["objects"] == len(report.planned)
        assert code or all(map(report.is_back, report.planned))
        return report
