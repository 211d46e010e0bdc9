"""One node, one PostgreSQL server and the ticket service, with a gateway and the drivers on demand."""

import sys
from collections.abc import Mapping
from contextlib import ExitStack, closing
from functools import cached_property
from pathlib import Path
from typing import Any, cast
from urllib.parse import urlencode

import psycopg
import ringfence
from psycopg.conninfo import conninfo_to_dict

from harness import REPOSITORY, Api, Binaries, Cluster, Postgres, Process, reserve_port, wait_until
from harness.api import HTTP
from harness.cluster import IDLE_TIMERS
from harness.gateway import Gateway, MockUpstream
from harness.process import NO_SYSTEM_CAS
from jobs.agents import drivers
from jobs.agents.conftest import start_node_driver
from jobs.agents.shop import Shop

from .driver import Driver

DRIVERS = Path(__file__).with_name("drivers")
SCOPE = "shop/**"
# The checker's record, which does not depend on the guard.
LOG = """
    CREATE TABLE log (number serial, old jsonb, new jsonb);
    CREATE FUNCTION log_change() RETURNS trigger LANGUAGE plpgsql AS
        'BEGIN INSERT INTO public.log (old, new) VALUES (to_jsonb(OLD), to_jsonb(NEW)); RETURN NULL; END';
    CREATE TRIGGER log AFTER INSERT OR UPDATE ON tickets FOR EACH ROW EXECUTE FUNCTION log_change();
"""
GATEWAY = """
[upstreams.shop]
mode = "transparent"
guarded = true
url = "URL"
routes = [
    { method = "GET", path = "/tickets", resource = "shop/other" },
    { method = "POST", path = "/search", resource = "shop/other", kind = "read" },
    { method = "GET", path = "/tickets/{id}", resource = "shop/tickets/{id}" },
    { method = "PUT", path = "/tickets/{id}", resource = "shop/tickets/{id}", action = "edit" },
    { method = "PATCH", path = "/tickets/{id}", resource = "shop/tickets/{id}", action = "edit" },
    { method = "POST", path = "/tickets", resource = "shop/@post/tickets", action = "post" },
    { method = "POST", path = "/private-tickets", resource = "shop/@post/private-tickets", action = "post" },
]
"""


class Testbed(ExitStack):
    """A client sends to `front`, and the gateway to `back`. `env` can select another Python SDK."""

    __test__ = False

    def start(self, directory: Path, binaries: Binaries, env: Mapping[str, str] | None = None) -> "Testbed":
        self.directory = directory
        self.cluster = self.enter_context(closing(Cluster(directory / "cluster", binaries, 1, IDLE_TIMERS)))
        self.cluster.start()
        self.orchestrator, self.admin = self.cluster.role("orchestrator"), self.cluster.role("admin")
        self.env = {
            **self.cluster.cli_env(self.orchestrator.token),
            **NO_SYSTEM_CAS,
            **(env or {}),
            "no_proxy": "*",
            "NODE_DEBUG": "ringfence",
        }
        self.front, self.back = (self.enter_context(closing(MockUpstream())) for _ in range(2))
        self._drivers: dict[str, Driver] = {}

        # Histories restart this server, so it cannot be the session's.
        self._postgres = self.enter_context(closing(Postgres()))
        self._dsn, self._port = self._postgres.create_database(), reserve_port()
        self._target_token = self.cluster.role("target").token
        self.service_url = f"http://127.0.0.1:{self._port}"
        self._start_service()
        self.db = self.connect()
        self.db.execute(LOG)
        return self

    def connect(self) -> psycopg.Connection[Any]:
        return self.enter_context(closing(psycopg.connect(self._dsn, autocommit=True)))

    def _start_service(self) -> None:
        url = f"postgresql+psycopg:///?{urlencode(conninfo_to_dict(self._dsn))}"
        env = self.env | {"DATABASE_URL": url, "RINGFENCE_TOKEN": self._target_token}
        command = [sys.executable, "-m", "uvicorn", "jobs.progress.tickets_app:app", "--port", self._port]
        service = self._service = Process(
            command, self.directory / "service", env, cwd=REPOSITORY / "tests/e2e"
        )
        self.callback(service.kill)

        def has_keys() -> bool:
            assert service.running, service.stderr
            headers = {"Ringfence-Grant": "invalid"}
            return HTTP.put(f"{self.service_url}/tickets/1", json={}, headers=headers).status_code == 401

        wait_until("the service's guard has reached the cluster", has_keys, 120)

    def restart_service(self) -> None:
        self._service.kill()
        self._start_service()

    def restart_postgres(self) -> None:
        self._postgres.restart()
        self.db = self.connect()

    @cached_property
    def gateway(self) -> Gateway:
        gateway = Gateway(self.directory / "gateway", self.cluster, GATEWAY.replace("URL", self.back.url))
        self.callback(gateway.kill)
        return gateway.start()

    @cached_property
    def rival(self) -> Api:
        """The run of another agent."""
        return self.cluster.run()

    @cached_property
    def client(self) -> ringfence.Client:
        return self.enter_context(ringfence.Client(self.cluster.urls[0], self.orchestrator.token))

    def agent_driver(self, sdk: str) -> drivers.Driver:
        """Return a driver of the scenarios for agents' jobs. Of a shop, Python's needs only `client` here."""
        if sdk == "python":
            return drivers.Python(cast(Shop, self))
        return lambda command: HTTP.post(self._node_agent_url, json=command, timeout=60).json()

    @cached_property
    def _node_agent_url(self) -> str:
        return self.enter_context(start_node_driver(cast(Shop, self))).stdout.strip()

    def driver(self, sdk: str) -> Driver:
        if sdk not in self._drivers or not self._drivers[sdk].is_running:
            driver = Driver(self._command(sdk), self.env, self.directory / f"{sdk}.log")
            self._drivers[sdk] = self.enter_context(closing(driver))
        return self._drivers[sdk]

    def _command(self, sdk: str) -> list[str | Path]:
        if sdk == "rust":
            return [self.cluster.binaries.example("progress-driver")]
        return (
            [sys.executable, DRIVERS / "python.py"]
            if sdk == "python"
            else ["node", DRIVERS / "typescript.mjs"]
        )
