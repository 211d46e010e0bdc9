"""The same guarded routes in each language."""

import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from guard.sql.examples import database_url
from harness import REPOSITORY, Binaries, Process, Service, wait_until

from .tenant import Tenant

SERVICES = Path(__file__).with_name("services")


@dataclass(frozen=True)
class Guards:
    files: Service
    policies: Service


@contextmanager
def rust_guards(binaries: Binaries, tenant: Tenant, directory: Path) -> Iterator[Guards]:
    with ExitStack() as cleanup:

        def start(name: str, *args: str) -> Service:
            service = Service(name, directory, binaries, tenant.cluster.urls)
            cleanup.callback(service.kill)
            return service.start("--tenant", tenant.name, "--token", tenant.target.token, *args)

        yield Guards(start("files", "--root", str(directory)), start("notification-policy"))


@contextmanager
def sdk_guards(
    language: str, tenant: Tenant, directory: Path, dsn: str, name: str = "service"
) -> Iterator[Guards]:
    service = Service(language, directory, Binaries.from_environment(), tenant.cluster.urls)
    env = {
        "DATABASE_URL": database_url(dsn),
        "PORT": service.url.rpartition(":")[2],
        "PYTHONPATH": str(REPOSITORY / "sdk/python/src"),
        "RINGFENCE_TOKEN": tenant.target.token,
        "RINGFENCE_URL": ",".join(tenant.cluster.urls),
        "SOURCE": str(REPOSITORY),
        "TENANT": tenant.name,
    }
    program, file = (sys.executable, f"{name}.py") if language == "python" else ("node", f"{name}.mjs")
    process = Process([program, SERVICES / file], directory / language, env)
    try:
        wait_until("the service responds", lambda: not process.running or service.get("/"), 120)
        assert process.running, process.stderr
        yield Guards(service, service)
    finally:
        process.kill()
