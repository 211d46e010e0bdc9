"""The previous release's guards keep serving on the current schema, beside a current one on the same outbox.

The services are those of `scripts/bench guard`. The release's Rust guard needs a build, so
`test_old_clients.py` and `test_rolling_upgrade.py` have it.
"""

import sys
import uuid
from pathlib import Path

import pytest
from ringfence.guard import migrate

from guard.sql.examples import database_url
from harness import REPOSITORY, reserve_port, wait_until
from harness.api import HTTP

from .releases import PREVIOUS
from .tree import git

POSITION = "Ringfence-Read-Position"
PRODUCTS = """CREATE TABLE products (id integer PRIMARY KEY, cents integer NOT NULL);
    INSERT INTO products VALUES (1, 0); SELECT ringfence.protect_schema('shop')"""
RESOURCE = "shop/products/1"
FASTAPI_SERVICE = "bench/sdk_guard_service.py"


@pytest.fixture
def cluster(make_cluster):
    return make_cluster(1)


@pytest.fixture
def dsn(postgres, old_source):
    dsn = postgres.create_database()
    scripts = sorted(old_source.glob("crates/guard/sql/*.sql"))
    postgres.sql(dsn, "".join(script.read_text() for script in scripts) + PRODUCTS)
    return dsn


@pytest.fixture
def start(cluster, dsn, spawn, binaries, tmp_path):
    """Start a replica with the guard of a source tree, and return its process and the product's URL."""
    (tmp_path / "service.py").write_bytes(git("show", f"{PREVIOUS.commit}:{FASTAPI_SERVICE}"))
    token = cluster.role("target").token

    def start(framework: str, source: Path):
        port = reserve_port()
        commands = {
            "fastapi": [
                sys.executable,
                "-m",
                "uvicorn",
                "service:app",
                "--app-dir",
                tmp_path,
                "--port",
                port,
            ],
            "express": ["node", source / "sdk/typescript/bench/guard-service.js"],
            "rust": [binaries.example("guard-bench")],
        }
        env = {"PORT": str(port), "DATABASE_URL": database_url(dsn).replace("@/", "@localhost/")}
        env |= {"CONNECTIONS": "2", "PYTHONPATH": str(source / "sdk/python/src"), **cluster.cli_env(token)}
        process, url = spawn(*commands[framework], env=env), f"http://127.0.0.1:{port}"

        wait_until(f"{framework} responds", lambda: not process.running or HTTP.get(url), 120)
        assert process.running, process.stderr
        return process, f"{url}/products/1"

    return start


class Agent:
    def __init__(self, cluster):
        self.run, self.writes = cluster.run(), 0
        self.lease = self.run.acquire(RESOURCE, ttl_ms=600_000)

    def renew_lease(self):
        """Replace the lease, and return the grant of the earlier one."""
        earlier = self.lease
        self.run.call("DELETE", f"/v1/leases/{earlier['id']}")
        self.lease = self.run.acquire(RESOURCE, ttl_ms=600_000)
        return earlier["grant"]

    def read(self, url):
        """Return the headers of a write that is based on this read."""
        headers = {"Authorization": "Bearer bot", "Ringfence-Grant": self.lease["grant"]}
        direct = HTTP.get(url, headers=headers).raise_for_status().headers[POSITION]
        return headers | {POSITION: direct, "Idempotency-Key": str(uuid.uuid4())}

    def save(self, url, headers):
        self.writes += 1
        return HTTP.put(url, headers=headers, json={"cents": self.writes}).raise_for_status()

    def error(self, url, headers):
        return HTTP.put(url, headers=headers, json={"cents": -1}).json().get("error")


@pytest.mark.long
@pytest.mark.parametrize(
    ("old_framework", "new_framework"), [("fastapi", "fastapi"), ("express", "express"), ("express", "rust")]
)
def test_an_old_replica_serves_beside_a_new_one(
    cluster, postgres, dsn, start, old_source, old_framework, new_framework
):
    agent, (old_process, old) = Agent(cluster), start(old_framework, old_source)
    agent.save(old, agent.read(old))
    migrate(dsn)
    agent.save(old, agent.read(old))
    (_, new), (_, restarted) = start(new_framework, REPOSITORY), start(old_framework, old_source)

    for first, second in [(old, new), (new, old), (restarted, new), (new, restarted)]:
        # Each replica honours the other's reads, change records, operations and marks.
        outdated, headers = agent.read(first), agent.read(second)
        saved = agent.save(first, headers)
        assert agent.error(second, outdated) == "stale_version"
        if old_framework == new_framework:
            retried = HTTP.put(second, headers=headers, json={"cents": agent.writes})
            assert (retried.headers["Idempotency-Replayed"], retried.json()) == ("true", saved.json())
            assert retried.headers["ETag"] == saved.headers["ETag"]

        outdated = agent.read(second)
        postgres.sql(dsn, "UPDATE products SET cents = -cents")
        assert agent.error(first, outdated) == "stale_version"

        superseded = agent.renew_lease()
        agent.save(first, agent.read(first))
        assert agent.error(second, agent.read(second) | {"Ringfence-Grant": superseded}) == "stale_fence"

    # An invalid receipt would stay in the outbox, under another topic.
    wait_until("the outbox is empty", lambda: not postgres.sql(dsn, "TABLE ringfence.outbox"), 120)
    auditor = cluster.role("auditor")
    wait_until("every write has its receipt", lambda: len(receipts_of_writes(auditor)) == agent.writes)
    assert old_process.running and "receipts" not in old_process.stderr


def receipts_of_writes(auditor):
    records = auditor.items("/v1/audit", resource=RESOURCE)
    return {each["key_hash"] for each in records if each.get("stage") == "completed"}
