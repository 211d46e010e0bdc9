"""Setup steps shared by the tests."""

from collections.abc import Iterator
from contextlib import contextmanager

from guard.sql.support import COMMAND, CREATE, Json, set_rules
from harness import Api, Cluster, Postgres

CURRENT = {"If-Match": '"1"'}


@contextmanager
def temporary_database(postgres: Postgres) -> Iterator[str]:
    dsn = postgres.create_database()
    yield dsn
    # Deleting its files is much slower once they have reached the disk.
    postgres.sql(f"{dsn} dbname=postgres", f"DROP DATABASE {dsn.rpartition('dbname=')[2]} (FORCE)")


def claim(run: Api, name: str) -> Json:
    body = {"resource": f"release/{name}", "action": "deploy", "command": COMMAND}
    return dict(run.call("POST", "/v1/operations", body, name))


def approve(cluster: Cluster, run: Api, name: str) -> tuple[str, str, dict[str, str]]:
    """Start the approved creation of a release. Return its path, the grant and the write's headers."""
    set_rules(cluster, {"scope": f"release/{name}", "approval": "per_operation"})
    operation = claim(run, name)
    approval = f"/v1/approvals/{operation['approval']}"
    cluster.role("approver").call("POST", f"{approval}/approve", {"fingerprint": operation["fingerprint"]})
    grant = run.acquire(f"release/{name}")["grant"]
    run.start(operation)
    headers = {"Idempotency-Key": name, "Ringfence-Approval": run.call("GET", approval)["statement"]}
    return f"/v1/operations/{operation['id']}", grant, CREATE | headers


def revoke(cluster: Cluster, lease: Json) -> None:
    body = {"reason": "test", "fence": lease["fence"]}
    cluster.role("admin").call("POST", f"/v1/leases/{lease['id']}/revoke", body)
