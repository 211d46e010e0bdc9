"""Writes the guard's databases and the grants that they have seen."""

import re
import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path

from harness import Cluster, Postgres, Service

from ..files import write_bytes, write_json
from ..targets import TARGETS, Target
from ..workload import Json, Workload

# Lines that only some versions of PostgreSQL accept, and the versions of this installation.
UNPORTABLE = re.compile(rb"^(\\(un)?restrict |SET transaction_timeout|-- Dumped ).*\n", re.MULTILINE)


def write(cluster: Cluster, workload: Workload, output: Path) -> None:
    def populate(target: Target, db: str | Path, *args: str) -> Json:
        service = Service(target.example, cluster.directory, cluster.binaries, cluster.urls, db).start(*args)
        try:
            run = workload.api("holder")
            stale = target.write_under_new_lease(service, run)
            return {"stale": stale, "current": target.write_under_new_lease(service, run, stale)}
        finally:
            service.kill()

    file = cluster.directory / "guard.sqlite"
    writes = {"sqlite": populate(TARGETS["sqlite"], file)}
    with closing(sqlite3.connect(file)) as db:
        db.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    write_bytes(output / "guard.sqlite.xz", file.read_bytes())

    with closing(Postgres()) as postgres:
        dsn = postgres.create_database()
        # The cluster rejects this token, so the signed receipts stay in the outbox.
        writes["postgres"] = populate(TARGETS["postgres"], dsn, "--token", "rft_" + "A" * 43)
        dump = subprocess.check_output([postgres.bin_dir / "pg_dump", "--no-owner", dsn])
    write_bytes(output / "guard.sql.xz", UNPORTABLE.sub(b"", dump))
    write_json(output / "guard-writes.json", writes)
