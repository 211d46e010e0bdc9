"""Writes the guard's databases and the grants that they have seen."""

import re
import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path

import psycopg

from guard.protected_tables.support import admit
from guard.sql.support import attempt_for, value
from harness import Api, Cluster, Postgres, Service

from ..targets import SLED, TARGETS, SledService, Target
from ..workload import HOUR_MS, Json, Workload
from .files import pack, write_bytes, write_json

# Lines that only some versions of PostgreSQL accept, and the versions of this installation.
UNPORTABLE = re.compile(rb"^(\\(un)?restrict |SET transaction_timeout|-- Dumped ).*\n", re.MULTILINE)


def dump(postgres: Postgres, dsn: str) -> bytes:
    return UNPORTABLE.sub(b"", subprocess.check_output([postgres.bin_dir / "pg_dump", "--no-owner", dsn]))


def write(cluster: Cluster, workload: Workload, output: Path) -> None:
    def start(store: str, db: str | Path, *args: str) -> Service:
        return Service(TARGETS[store].example, cluster.directory, cluster.binaries, cluster.urls, db).start(
            *args
        )

    def populate(target: Target, service: Service) -> Json:
        try:
            run = workload.api("holder")
            stale = target.write_under_new_lease(service, run)
            return {"stale": stale, "current": target.write_under_new_lease(service, run, stale)}
        finally:
            service.kill()

    file = cluster.directory / "guard.sqlite"
    writes: Json = {"sqlite": populate(TARGETS["sqlite"], start("sqlite", file))}
    with closing(sqlite3.connect(file)) as db:
        db.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    write_bytes(output / "guard.sqlite.xz", file.read_bytes())

    with closing(Postgres()) as postgres:
        dsn = postgres.create_database()
        admin = workload.api("admin")
        token = admin.call("POST", "/v1/tokens", {"name": "releases", "role": "target"})
        service = start("postgres", dsn, "--token", token["secret"])
        # With its token revoked, the service leaves the signed receipts in the outbox.
        admin.call("DELETE", f"/v1/tokens/{token['id']}")
        writes["postgres"] = populate(TARGETS["postgres"], service)
        writes["unsigned_receipt"] = _post_unsigned_receipt(dsn, workload.api("holder"))
        writes["version_floor"] = int(postgres.sql(dsn, "SELECT ringfence.skip_versions()"))
        write_bytes(output / "guard.sql.xz", dump(postgres, dsn))

    sled = SledService(cluster, cluster.directory / "sled", workload.tokens["target"])
    writes["sled"] = populate(SLED, sled.start())
    pack(output / "guard.sled.tar.xz", [Path(sled.db)])
    write_json(output / "guard-writes.json", writes)


def _post_unsigned_receipt(dsn: str, run: Api) -> Json:
    """Write as the guards in Python and TypeScript do, which leave their receipts as JSON."""
    lease = run.acquire("release/unsigned", ttl_ms=HOUR_MS)
    receipt = {"stage": "completed", "resource": "release/unsigned", "action": "deploy", "status": 200}
    receipt |= {"run": lease["run"], "lease": lease["id"], "fence": lease["fence"]}
    with psycopg.connect(dsn, autocommit=True) as db:
        with db.transaction():
            admit(db, attempt_for(lease, action="deploy")).finish(receipt=receipt)
        assert value(db, "SELECT count(*) FROM ringfence.outbox WHERE topic = 'ringfence/receipts/2'") == 1
    return receipt
