"""One node, database and gateway, with all targets."""

import json
import subprocess
import sys
import threading
from collections import Counter
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import psycopg
from psycopg.conninfo import conninfo_to_dict

from docs.guides.programs import programs
from docs.pages import blocks
from harness import REPOSITORY, Cluster, Postgres, Process, reserve_port, wait_until
from harness.api import HTTP
from harness.gateway import Gateway, MockUpstream
from harness.process import NO_SYSTEM_CAS, environment
from jobs.agents.shop import OFFLINE

from .products import Product, Products
from .relay import Relay
from .workers import TIMEOUT_S

BOT = {"Authorization": "Bearer bot-token"}
PLAIN = """
[upstreams.plain]
mode = "transparent"
url = "URL"
unseen_changes = "reject"
record_earlier_states = true
routes = [
    { method = "GET", path = "/products/{id}", resource = "product/{id}" },
    { method = "PUT", path = "/products/{id}", resource = "product/{id}", action = "edit", etag = "compare" },
]
"""


@dataclass(frozen=True)
class Target:
    """A writer sends to `front`, and `back` delivers to the service. Without an `upstream`, they are one."""

    service_url: str
    front: Relay
    back: Relay
    upstream: str | None = None
    has_guard: bool = True


class Testbed(ExitStack):
    __test__ = False

    def start(self, cluster: Cluster, postgres: Postgres, directory: Path) -> "Testbed":
        self.cluster, self.directory = cluster, directory
        self.orchestrator, self.approver = cluster.role("orchestrator"), cluster.role("approver")
        self.admin, self.auditor = cluster.role("admin"), cluster.role("auditor")
        self._rules: list[dict[str, Any]] = []
        self._policy_lock = threading.Lock()

        command = [sys.executable, "-u", "-m", "jobs.together.writers", cluster.binaries.directory.absolute()]
        writers = self._spawn("writers", command, self.orchestrator.token)

        dsn, catalog_dsn = postgres.create_database(), postgres.create_database()
        self.shops = {
            "fastapi": self._start_python("fastapi", "versioned_shop", dsn),
            "axum": self._start_axum(dsn),
            "django": self._start_python("django", "catalog", catalog_dsn),
        }
        db, catalog_db = (
            self.enter_context(psycopg.connect(it, autocommit=True)) for it in (dsn, catalog_dsn)
        )
        # A relay finds a test's requests by the product's ID, so no two products share one.
        self.products, self.catalog = Products(db, "product"), Products(catalog_db, "catalog/product", 5000)
        self._start_targets()

        wait_until("the writers are loaded", lambda: "\n" in writers.stdout or not writers.running, TIMEOUT_S)
        assert writers.running, writers.stderr
        self.writers_port = int(writers.stdout)
        return self

    def _spawn(self, name: str, command: list[Any], token: str) -> Process:
        env = self.cluster.cli_env(token) | OFFLINE | NO_SYSTEM_CAS
        process = Process(command, self.directory / name, env, cwd=REPOSITORY / "tests/e2e")
        self.callback(process.kill)
        return process

    def _relay(self, destination: str) -> Relay:
        return self.enter_context(closing(Relay(destination)))

    def _start_python(self, name: str, module: str, dsn: str) -> str:
        port = reserve_port()
        return self._start_shop(name, [sys.executable, "-m", f"jobs.together.{module}", dsn, port], port)

    def start_guides_shop(self, dsn: str) -> str:
        """Serve the programs of the Python guard's guide, which have a product 1."""
        for name, program in programs(REPOSITORY / "docs/guides/guard-python.md").items():
            code = program.code.replace(":///shop", f":///?{urlencode(conninfo_to_dict(dsn))}")
            (self.directory / name).write_text(code)

        port = reserve_port()
        path = f"import sys; sys.path.insert(0, {str(self.directory)!r})"
        script = f"{path}; import create_tables, uvicorn; uvicorn.run('shop_app:app', port={port})"
        return self._start_shop("guide", [sys.executable, "-c", script], port)

    def _start_axum(self, dsn: str) -> str:
        """Serve the same table with examples/shop."""
        port, database = reserve_port(), f"postgres:///?{urlencode(conninfo_to_dict(dsn))}"
        command = [self.cluster.binaries.example("shop"), "serve", database, f"--listen=127.0.0.1:{port}"]
        return self._start_shop("axum", command, port)

    def _start_shop(self, name: str, command: list[Any], port: int) -> str:
        url = f"http://127.0.0.1:{port}"
        shop = self._spawn(name, command, self.cluster.role("target").token)

        def has_keys() -> bool:
            assert shop.running, shop.stderr
            headers = BOT | {"Ringfence-Grant": "invalid"}
            return HTTP.put(f"{url}/products/1", json={"cents": 1}, headers=headers).status_code == 401

        wait_until("the shop's guard has reached the cluster", has_keys, TIMEOUT_S)
        return url

    def _start_targets(self) -> None:
        (self.directory / "shop.token").write_text("bot-token\n")
        plain = self.enter_context(closing(MockUpstream()))
        plain.default = self.products.serve_plain
        backs = {name: self._relay(url) for name, url in (self.shops | {"plain": plain.url}).items()}
        drafts = "".join(self.draft(name, backs[name].url).stdout for name in self.shops)
        self.gateway = self.start_gateway("gateway", drafts + PLAIN.replace("URL", backs["plain"].url))

        front = self._relay(self.gateway.url)
        self.targets = {"plain": Target(plain.url, front, backs["plain"], "plain", has_guard=False)}
        for name, url in self.shops.items():
            self.targets[name] = Target(url, backs[name], backs[name])
            self.targets[f"{name}_upstream"] = Target(url, front, backs[name], name)

    def draft(self, name: str, url: str) -> subprocess.CompletedProcess[str]:
        """Run the command from the guide to a guarded upstream."""
        [line] = blocks("guides/gateway-guarded.md", "sh")
        line = line.replace("--name shop", f"--name {name}").replace("http://127.0.0.1:8080", url)
        command = [str(self.cluster.binaries.ringfence), *line.partition(">")[0].split()[1:]]
        return subprocess.run(
            command, cwd=self.directory, env=environment(), capture_output=True, text=True, check=True
        )

    def start_gateway(self, name: str, config: str) -> Gateway:
        """Start a gateway on a free port, whichever one the drafts in `config` name."""
        lines = [line for line in config.splitlines() if not line.startswith("listen =")]
        gateway = Gateway(self.directory / name, self.cluster, "\n".join(lines), {"shop.token": "bot-token"})
        self.callback(gateway.kill)
        return gateway.start()

    def add_rule(self, **rule: Any) -> None:
        with self._policy_lock:
            headers = self.admin.headers | {
                "If-Match": self.admin.send("GET", "/v1/policies").headers["etag"]
            }
            self._rules.append(rule)
            url = f"{self.cluster.urls[0]}/v1/policies"
            HTTP.put(url, headers=headers, json={"rules": self._rules}).raise_for_status()

    @property
    def env(self) -> dict[str, str]:
        """The environment of an orchestrator's command."""
        gateway = {"RINGFENCE_GATEWAY_URL": self.gateway.url}
        return self.cluster.cli_env(self.orchestrator.token) | gateway | NO_SYSTEM_CAS

    def approvals(self, product: Product) -> list[Any]:
        return [each for each in self.approver.items("/v1/approvals") if each["resource"] == product.resource]

    def decide(self, approval: Any, verb: str) -> None:
        body = {"fingerprint": approval["fingerprint"]} if verb == "approve" else {"reason": "too low"}
        self.approver.call("POST", f"/v1/approvals/{approval['id']}/{verb}", body)

    def changes(self, run: str) -> dict[str, int]:
        """Return the number of writes that `run changes` lists for each resource."""
        items = json.loads(self.cli("run", "changes", run, "--output=json").stdout)["items"]
        changed = [item for item in items if item["kind"] == "changed"]
        return Counter(item["resource"] for item in changed for _ in range(item["count"]))

    def wait_for_receipt(self, product: Product) -> Any:
        """Return the journal's record of an unapproved write, which the guard sends in the background."""

        def find() -> Any:
            records = self.auditor.items("/v1/audit", resource=product.resource)
            # The gateway's own receipt names its operation.
            receipts = (it for it in records if it["event"] == "target.receipt" and not it.get("operation"))
            return next((it for it in receipts if it["stage"] == "completed"), None)

        return wait_until("the journal has the guard's receipt", find)

    def cli(self, *args: object, check: bool = True) -> subprocess.CompletedProcess[str]:
        return self.cluster.binaries.cli(*args, env=self.env, check=check)
