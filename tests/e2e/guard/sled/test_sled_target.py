"""The sled store and `Guard::connect`, through the target that is built into `ringfence demo`."""

import shutil
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import httpx
import pytest

from harness import REPOSITORY, Binaries, wait_until
from harness.api import HTTP
from harness.ports import reserve_port

SCOPE = "notification-policy/p"


class Target:
    def __init__(self, cluster, spawn, db):
        self.cluster, self.spawn, self.db = cluster, spawn, db
        self.env = cluster.cli_env(cluster.role("target").token)
        self.address = f"127.0.0.1:{reserve_port()}"
        self.url = f"http://{self.address}/v1/notification-policies/p"

    def start(self):
        command = (self.cluster.binaries.ringfence, "demo-target", "--listen", self.address, "--db", self.db)
        self.process = self.spawn(*command, env=self.env)
        wait_until("it listens or exits", lambda: self.process.stdout or not self.process.running)
        return self

    def put(self, lease, version, key=None, **headers):
        headers |= {"Ringfence-Grant": lease["grant"], "Idempotency-Key": key or str(uuid.uuid4())}
        headers |= {"If-Match": f'"{version}"'} if version else {"If-None-Match": "*"}
        return HTTP.put(self.url, headers=headers, json={"destinations": [], "severity": str(version)})

    def version(self):
        return int(HTTP.get(self.url).headers["ringfence-version"])


@pytest.fixture
def cluster(make_cluster):
    return make_cluster(1)


@pytest.fixture
def target(cluster, spawn, tmp_path):
    return Target(cluster, spawn, tmp_path / "sled").start()


def test_kill_9_loses_no_acknowledged_write_and_repeats_none(cluster, target):
    lease, acknowledged = cluster.run().acquire(SCOPE), []

    def put(version):
        return target.put(lease, version, f"write-number-{version}").raise_for_status()

    def write_until_killed():
        with suppress(httpx.TransportError):
            while True:
                acknowledged.append(put(len(acknowledged)))

    for _ in range(8):
        with ThreadPoolExecutor() as pool:
            goal, writing = len(acknowledged) + 5, pool.submit(write_until_killed)
            try:
                wait_until("writes succeed", lambda goal=goal: len(acknowledged) >= goal)
            finally:
                target.process.kill()
            writing.result()
        count, stored = len(acknowledged), target.start().version()
        lease = cluster.role("orchestrator").call("POST", f"/v1/leases/{lease['id']}/renew", {})
        assert stored in (count, count + 1)
        assert put(count - 1).headers["idempotency-replayed"] == "true"
        assert (put(count).headers.get("idempotency-replayed") == "true") == (stored > count)
        assert target.version() == count + 1


def test_marks_dropped_by_a_power_loss_are_reseeded(cluster, target, tmp_path):
    run = cluster.run()
    stale = run.acquire(SCOPE)
    target.put(stale, 0).raise_for_status()
    target.process.kill()
    shutil.copytree(target.db, tmp_path / "earlier")
    run.call("DELETE", f"/v1/leases/{stale['id']}")
    current = cluster.run().acquire(SCOPE)
    target.start().put(current, 1).raise_for_status()
    target.process.kill()

    target.db = tmp_path / "earlier"
    assert target.start().version() == 1
    assert target.put(stale, 1).json()["error"] == "stale_fence"
    assert target.put(current, 1).status_code == 200


def test_revocations_arrive_after_a_cluster_restart_and_receipts_are_delivered(cluster, target):
    lease, admin = cluster.run().acquire(SCOPE), cluster.role("admin")
    cluster.nodes[0].kill()
    assert target.put(lease, 0).status_code == 201
    cluster.nodes[0].start()
    admin.call("POST", f"/v1/leases/{lease['id']}/revoke", {"fence": lease["fence"], "reason": "test"})
    wait_until("the lease is rejected", lambda: target.put(lease, 99).json()["error"] == "stale_fence")
    auditor = cluster.role("auditor")
    wait_until("the receipt arrives", lambda: "destinations" in auditor.send("GET", "/v1/audit").text)


@pytest.mark.matrix
def test_a_token_of_another_role_is_reported_at_startup(cluster, spawn, tmp_path):
    target = Target(cluster, spawn, tmp_path / "sled")
    target.env = cluster.cli_env(cluster.role("approver").token)
    assert target.start().process.wait() != 0
    assert "`target` role" in target.process.stderr


def test_the_guard_connects_over_https(cluster, spawn, tmp_path):
    target, lease, [node] = (
        Target(cluster, spawn, tmp_path / "sled"),
        cluster.run().acquire(SCOPE),
        cluster.nodes,
    )
    certs = tmp_path / "certs"
    cluster.cli("cluster", "certs", "--dir", certs, "--name", "test", "--node", "1=127.0.0.1")
    node.config |= {"tls.api_cert_file": f"{certs}/node-1.pem", "tls.api_key_file": f"{certs}/node-1-key.pem"}
    node.stop()
    node.start()
    wait_until("the node requires TLS", lambda: node.get("/healthz").status_code == 400)
    target.env |= {"RINGFENCE_URL": node.url.replace("http", "https"), "RINGFENCE_CA_FILE": f"{certs}/ca.pem"}
    assert target.start().put(lease, 0).status_code == 201


def test_the_target_passes_collide(cluster, target, tmp_path):
    routes = (REPOSITORY / "examples/collide/notification-policy.yaml").read_text()
    (tmp_path / "routes.yaml").write_text(routes.split("  - name: delete")[0])
    arguments = ("collide", "--target", f"http://{target.address}", tmp_path / "routes.yaml")
    assert "SAFE" in cluster.cli(*arguments, token=cluster.role("orchestrator").token).stdout


@pytest.mark.matrix
def test_the_demo_needs_nothing_but_the_binary(binaries, tmp_path, monkeypatch):
    installed = shutil.copy(binaries.ringfence, tmp_path)
    monkeypatch.chdir(tmp_path)
    result = Binaries(tmp_path).cli("demo", env={"PATH": "", "TMPDIR": str(tmp_path)})
    (tmp_path / installed).unlink()
    assert result.stdout.count("\nPASS") == 5
