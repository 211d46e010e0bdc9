"""`collide` and `policy check` on the service of docs/guides/guard.md."""

import json
from contextlib import closing, suppress

import httpx
import pytest

from harness import LocalCluster, Process, reserve_port, wait_until
from harness.api import HTTP

from .guides.tools import Tools, product

BOT = {"Authorization": "Bearer bot-token"}
TABLE = "CREATE TABLE products (id serial PRIMARY KEY, cents int); INSERT INTO products VALUES (1, 100)"


@pytest.fixture
def database(postgres):
    dsn = dict(part.split("=") for part in postgres.create_database().split())
    url = "postgres:///{dbname}?host={host}&user={user}".format(**dsn)
    postgres.sql(url, TABLE)
    return url


@pytest.fixture
def tools(binaries, database, tmp_path, cleanup):
    cluster = cleanup.enter_context(closing(LocalCluster(tmp_path, binaries)))
    address = f"127.0.0.1:{reserve_port()}"
    env = {"HOME": str(tmp_path), "RINGFENCE_DIR": str(cluster.directory), "no_proxy": "*"}
    settings = {"DATABASE_URL": database, "LISTEN": address}
    cleanup.callback(
        Process([binaries.example("guides"), "service"], tmp_path / "service", env | settings).kill
    )

    def has_reached_cluster():
        with suppress(httpx.ConnectError):
            return HTTP.get(f"http://{address}/.well-known/ringfence-guard", headers=BOT).json()["tables"]

    def shell(script, status):
        command = ["bash", "-c", f"PATH={binaries.ringfence.parent}:$PATH; {script}"]
        process = Process(command, tmp_path / "shell", env, cwd=tmp_path)
        cleanup.callback(process.kill)
        assert process.wait(300) == status, process.stdout + process.stderr
        return process.stdout

    wait_until("the shop has reached the cluster", has_reached_cluster)
    return Tools(shell, tmp_path, f"http://{address}")


def test_the_service_passes_the_gate_and_publishes_what_rules_can_name(tools, database, postgres, tmp_path):
    tools.assert_safe(product(database), gate=True)
    tools.assert_checks_rules("shop/products", lambda sql: postgres.sql(database, sql))

    route = {"method": "POST", "path": "/refunds/{id}", "resource": "order/{id}", "action": "refund"}
    (tmp_path / "orders.json").write_text(
        json.dumps({"routes": [route | {"further_actions": ["large_refund"]}]})
    )
    rules = """{scope: shop/**, actions: [edit]}, {scope: order/*, actions: [large_refund]},
        {scope: code/main}, {scope: ringfence/runs/**, actions: [admit]}"""
    assert "error: 2 of 4 rules" in tools.check_policy(rules, status=1)
    tools.check_policy(rules, "--service", "orders.json", "--except", "code/**")
    assert "exactly one URL" in tools.check_policy(rules, "--service", "http://orders.test", status=2)


@pytest.mark.matrix
def test_collide_finds_the_service_safe(tools, database):
    tools.assert_safe(product(database))
