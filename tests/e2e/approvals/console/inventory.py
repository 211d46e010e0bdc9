"""The service of inventory_app.py behind a drafted gateway, and an agent's two ways to write to it."""

import json
import shlex
import sys
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx
import psycopg
import ringfence

from approvals.rules.tenant import Tenant
from harness import Process, reserve_port, wait_until
from harness.api import HTTP
from harness.gateway import Gateway
from harness.process import NO_SYSTEM_CAS

TIMEOUT_S = 120
TOKEN = "bot-token"
POSITION = "Ringfence-Read-Position"
RULES = [
    {"scope": "shop/payment/*", "actions": ["large_refund"], "approval": "per_operation"},
    {"scope": "shop/@post/payouts", "approval": "per_operation"},
    *(
        {"scope": f"shop/{table}/*", "approval": "per_operation"}
        for table in ("product", "device", "port", "switch")
    ),
]
ROWS = """
    DELETE FROM product; DELETE FROM device; DELETE FROM switch; DELETE FROM payment;
    DELETE FROM supplier; DELETE FROM payout; INSERT INTO supplier (id, account) VALUES (1, 'DE11');
    INSERT INTO product (id, name, category, cents, margin) VALUES (1, 'Widget', 'tools', 100, 4711);
    INSERT INTO product (id, name, category, cents, margin)
        SELECT 100 + n, 'Cable ' || n || ' m', 'cables', 500, 0 FROM generate_series(1, 40) n;
    INSERT INTO device (id, name, site) VALUES (1, 'core-1', 'Frankfurt');
    INSERT INTO port (id, device, name, speed)
        SELECT n, 1, 'eth' || n, CASE WHEN n > 46 THEN '100G' ELSE '10G' END FROM generate_series(1, 48) n;
    INSERT INTO switch (id, name) VALUES (1, 'edge-1');
    INSERT INTO switch_port (id, switch) SELECT n, 1 FROM generate_series(1, 48) n;
    INSERT INTO payment (id, customer, refunded) VALUES (1, 'Ann', 0)"""


@dataclass(frozen=True)
class Write:
    """A request that follows a read of the same path, or of `read`."""

    method: str
    path: str
    body: Any = None
    read: str | None = None


@dataclass(frozen=True)
class Asked:
    """A write that waits for a person. Call `finish` once it is approved."""

    approval: str
    job: str | None
    finish: Callable[[], None]


class Inventory(ExitStack):
    def start(self, tenant: Tenant, dsn: str, directory: Path) -> "Inventory":
        self.tenant, self._directory = tenant, directory
        tenant.set_rules(*RULES)
        self._start_service(dsn)
        self._start_gateway()
        self.db = self.enter_context(psycopg.connect(dsn, autocommit=True))
        self._client = self.enter_context(ringfence.Client(tenant.cluster.urls, tenant.orchestrator.token))
        return self

    def _spawn(self, name: str, command: list[Any], env: dict[str, str]) -> Process:
        process = Process(command, self._directory / name, env | NO_SYSTEM_CAS)
        self.callback(process.kill)
        return process

    def _start_service(self, dsn: str) -> None:
        port, tenant = reserve_port(), self.tenant
        self.url = f"http://127.0.0.1:{port}"
        command = [sys.executable, Path(__file__).with_name("inventory_app.py"), dsn, port, tenant.name]
        service = self._spawn("service", command, tenant.cluster.cli_env(tenant.target.token))

        def has_keys() -> bool:
            assert service.running, service.stderr
            headers = {"Authorization": f"Bearer {TOKEN}", "Ringfence-Grant": "invalid"}
            return HTTP.delete(f"{self.url}/devices/1", headers=headers).status_code == 401

        wait_until("the service's guard has reached the cluster", has_keys, TIMEOUT_S)

    def _start_gateway(self) -> None:
        cluster, token_file = self.tenant.cluster, self._directory / "shop.token"
        token_file.write_text(TOKEN)
        token_file.chmod(0o600)
        options = ["--name=shop", "--upstream-url", self.url, "--token-file", token_file]
        draft = cluster.binaries.cli("gateway", "init", "--guarded", *options).stdout

        config = "\n".join(line for line in draft.splitlines() if not line.startswith("listen ="))
        self._gateway = Gateway(self._directory / "gateway", cluster, config, tenant=self.tenant.name)
        self.callback(self._gateway.kill)
        self._gateway.start()

    def value(self, query: str) -> Any:
        [(value,)] = self.db.execute(query)
        return value

    def approvals(self) -> list[str]:
        return [approval["id"] for approval in self.tenant.approver.items("/v1/approvals")]

    def cli(self, *args: str) -> str:
        return self.tenant.cluster.cli(*args, token=self.tenant.approver.token).stdout

    @contextmanager
    def ask(self, way: str, write: Write) -> Iterator[Asked]:
        """Make a write in a "job" or under "exec". Afterwards, check that a person was asked only once."""
        self.db.execute(ROWS)
        earlier = self.approvals()
        asked = self._ask_in_job(write) if way == "job" else self._ask_under_exec(write)
        yield asked
        assert sorted(self.approvals()) == sorted([*earlier, asked.approval])

    def assign(self, name: str, **options: Any) -> str:
        scope = ringfence.Scope("shop/**", "optimistic", **options)
        return self._client.assign_job(name, [scope], wait=TIMEOUT_S)

    def resume(self, job: str) -> str:
        return self._client.continue_job(job)

    def _ask_in_job(self, write: Write) -> Asked:
        name = f"tidy-up-{uuid.uuid4().hex[:4]}"
        job = self.assign(name)
        [approval] = self.attempt(job, write)

        def finish() -> None:
            assert self.attempt(self.resume(job), write) == []

        return Asked(approval, name, finish)

    def attempt(self, job: str, write: Write) -> list[str]:
        """Return the requests for which the attempt has paused."""
        headers = {"Authorization": f"Bearer {TOKEN}"}
        http = httpx.Client(base_url=self.url, headers=headers, auth=ringfence.GuardAuth(), timeout=TIMEOUT_S)

        def read_and_write() -> None:
            position = http.get(write.read or write.path).raise_for_status().headers[POSITION]
            response = http.request(write.method, write.path, json=write.body, headers={POSITION: position})
            assert response.is_success, response.text

        with http, self._client.take(job, ttl=TIMEOUT_S) as lease:
            try:
                lease.step("write", read_and_write)
            except ringfence.ApprovalPending as error:
                lease.pause(approvals=error.approvals)
                return list(error.approvals)
        return []

    def run_under_exec(self, write: Write) -> Process:
        """Start two unchanged curl commands, without `--scope`."""
        curl = ["curl", "-q", "-sS", "--fail-with-body"]
        body = (
            []
            if write.body is None
            else ["-H", "Content-Type: application/json", "-d", json.dumps(write.body)]
        )
        read = shlex.join([*curl, "-o", "/dev/null", self.url + (write.read or write.path)])
        send = shlex.join([*curl, "-X", write.method, *body, self.url + write.path])

        cluster = self.tenant.cluster
        env = cluster.cli_env(self.tenant.orchestrator.token) | {"RINGFENCE_GATEWAY_URL": self._gateway.url}
        # A shared run would have read the rows of an earlier test.
        name = f"agent-{uuid.uuid4().hex[:8]}"
        command = [cluster.binaries.ringfence, "exec", "--name", name, "--", "sh", "-c", f"{read} && {send}"]
        return self._spawn("exec", command, env)

    def _ask_under_exec(self, write: Write) -> Asked:
        earlier = set(self.approvals())
        agent = self.run_under_exec(write)

        def new_approvals() -> set[str]:
            assert agent.running, agent.stdout + agent.stderr
            return set(self.approvals()) - earlier

        def finish() -> None:
            assert agent.wait(TIMEOUT_S) == 0, agent.stdout + agent.stderr

        [approval] = wait_until("a person is asked", new_approvals, TIMEOUT_S)
        return Asked(approval, None, finish)
