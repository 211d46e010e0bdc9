"""`ringfence up` prints `ready` only for a cluster that is complete and usable."""

import json
import os
import signal

import pytest

from harness import Api, holds_for, reserve_node_ports, reserve_port, wait_until
from harness.api import HTTP


class LocalCluster:
    def __init__(self, directory, binaries, spawn):
        self.directory, self.binaries, self.spawn = directory, binaries, spawn
        self.port = reserve_node_ports(3)

    def start(self):
        self.up = self.spawn(self.binaries.ringfence, "up", "--port", self.port, "--dir", self.directory)

    def wait_ready(self):
        """Return the IDs in cluster.json."""
        wait_until("`up` is ready", lambda: "\n" in self.up.stdout or not self.up.running)
        assert self.up.running, self.up.stderr
        file = json.loads((self.directory / "cluster.json").read_text())
        self.nodes, self.tokens = {node["id"]: node for node in file["nodes"]}, file["tokens"]
        self.urls = [node["api"] for node in file["nodes"]]
        self.ready_urls = self.up.stdout.removeprefix("ready ").strip().split(",")
        return sorted(self.nodes)

    def cli(self, *args):
        self.binaries.cli(*args, "--url", self.urls[0], "--token", self.tokens["operator"])

    def serve(self, config_name):
        return self.spawn(self.binaries.ringfence, "serve", "--config", self.directory / config_name)

    def replace_node_3_and_stop(self, config_name, reuse_ports=False):
        old = self.nodes[3]
        self.cli("cluster", "remove", 3)
        os.kill(old["pid"], signal.SIGKILL)
        wait_until("`up` reports the exit", lambda: f"pid {old['pid']}" in self.up.stderr)
        api, peer = old["api"].removeprefix("http://"), old["peer"]
        if not reuse_ports:
            api, peer = (f"127.0.0.1:{reserve_port()}" for _ in range(2))
        (self.directory / config_name).write_text(f"""
            node = {{ id = 4, data_dir = "replacement-data" }}
            api.listen = "{api}"
            peer.listen = "{peer}"
            cluster.initial = []
            auth.operator_token_file = "operator.token"
            signing.key_files = ["signing.pem"]
            audit.key_file = "audit.key"
        """)
        replacement = self.serve(config_name)
        wait_until("node 4 listens", lambda: HTTP.get(f"http://{api}/healthz").is_success)
        self.cli("cluster", "add", 4, peer)
        replacement.stop()
        self.up.stop()
        return f"http://{api}"


@pytest.fixture
def local(tmp_path, binaries, spawn):
    cluster = LocalCluster(tmp_path / "local", binaries, spawn)
    cluster.start()
    cluster.wait_ready()
    return cluster


@pytest.mark.matrix
@pytest.mark.parametrize("reuse_ports", [False, True], ids=["new-ports", "reused-ports"])
def test_up_starts_a_replacement_node(local, reuse_ports):
    local.replace_node_3_and_stop("node-4.toml", reuse_ports)

    for _ in range(2):
        local.start()
        assert local.wait_ready() == [1, 2, 4]
        assert local.ready_urls == local.urls
        wait_until("node 4 is ready", lambda: HTTP.get(local.nodes[4]["api"] + "/readyz").is_success)
        assert local.up.stop() == 0


@pytest.mark.matrix
@pytest.mark.parametrize("resolution", ["started", "removed"])
def test_up_waits_for_a_member_that_it_cannot_start(local, resolution):
    url = local.replace_node_3_and_stop("elsewhere.toml")

    local.start()
    wait_until("`up` names the missing file", lambda: "node-4.toml" in local.up.stderr or local.up.stdout)
    holds_for("`up` is not ready", lambda: local.up.running and not local.up.stdout, 1)

    if resolution == "started":
        local.serve("elsewhere.toml")
        assert local.wait_ready() == [1, 2], "cluster.json lists only the processes that `up` started"
        assert local.ready_urls == [*local.urls, url]
    else:
        local.cli("cluster", "remove", 4)
        assert local.wait_ready() == [1, 2]
        assert local.ready_urls == local.urls


@pytest.mark.matrix
def test_new_cluster_accepts_operations_when_a_follower_dies_right_after_ready(local):
    orchestrator = Api(local.urls, local.tokens["orchestrator"])
    leader = orchestrator.call("GET", "/v1/cluster")["leader"]
    os.kill(local.nodes[2 if leader == 3 else 3]["pid"], signal.SIGKILL)

    run = Api(local.urls, orchestrator.call("POST", "/v1/runs", {"name": "test"})["token"])
    run.call("POST", "/v1/operations", {"resource": "item/1", "action": "put", "command": {}})


def test_a_feature_level_that_is_not_served_is_rejected(binaries, tmp_path):
    result = binaries.cli("up", "--dir", tmp_path, "--port", 0, "--max-feature-level", 15, check=False)
    assert result.returncode == 2 and "serves only feature level 16 and above" in result.stderr
