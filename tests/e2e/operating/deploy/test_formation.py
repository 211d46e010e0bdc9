"""A cluster forms once all members are empty and running, and never otherwise."""

import httpx
import pytest

from harness import Service, holds_for, wait_until
from harness.gateway import Reply

from . import certificates
from .files import contents

# Longer than an election timeout and the interval at which a node polls its peers.
QUIET_S = 2
POLICY = {"destinations": ["pager"], "severity": "low"}


def assert_stays_unready(*nodes):
    holds_for("no cluster forms", lambda: not any(node.get("/readyz").is_success for node in nodes), QUIET_S)
    assert all(node.get("/healthz").is_success for node in nodes)


@pytest.mark.parametrize(
    "order",
    [
        "321",
        *(pytest.param(order, marks=pytest.mark.matrix) for order in ["123", "132", "213", "231", "312"]),
    ],
)
def test_moved_directories_form_a_cluster_in_any_order(make_deployment, tmp_path, order):
    deployment = make_deployment()
    *early, last = (deployment.nodes[int(number) - 1] for number in order)
    for node in deployment.nodes:
        node.directory = node.directory.rename(tmp_path / f"host {node.id}")
    for node in early:
        node.start().wait_unready("wait")
    for node in early:
        node.wait_unready(last.peer_address)
        assert node.get("/healthz").is_success
    last.start()
    deployment.wait_ready()
    assert len({node.get("/.well-known/jwks.json").json()["cluster"] for node in deployment.nodes}) == 1


def test_a_single_node_needs_the_flag(make_deployment):
    [node] = make_deployment(size=1).nodes
    node.start().wait_unready("--bootstrap")
    node.kill()
    node.start("--bootstrap").wait_ready()


@pytest.mark.matrix
@pytest.mark.parametrize("wiped_id", [1, pytest.param(3, marks=pytest.mark.matrix)])
def test_a_wiped_node_forms_no_cluster(make_deployment, tmp_path, wiped_id):
    deployment = make_deployment().start()
    profile, cluster_id = deployment.create_tenant(tmp_path / "profile"), deployment.jwks()["cluster"]
    wiped = deployment.nodes[wiped_id - 1]
    others = [node for node in deployment.nodes if node is not wiped]

    wiped.wipe()
    assert "replace" in wiped.start().wait_unready("new ID")
    wait_until("the node logs the advice", lambda: "new ID" in wiped.log)
    wait_until("a peer rejects the node", lambda: any("was wiped or replaced" in node.log for node in others))
    assert_stays_unready(wiped)
    deployment.cli("lease", "exec", "--scope", "job/nightly", "--", "true", profile=profile)

    deployment.close()
    wiped.wipe()
    wiped.start().wait_unready(others[0].peer_address)
    assert_stays_unready(wiped)

    for node in others:
        node.start()
    wiped.wait_unready("replace")
    others[0].wait_ready()
    assert others[0].get("/.well-known/jwks.json").json()["cluster"] == cluster_id


def test_a_wiped_majority_forms_no_cluster(make_deployment):
    deployment = make_deployment().start()
    *wiped, survivor = deployment.nodes
    deployment.close()
    for node in wiped:
        node.wipe()
        node.start()
    for node in wiped:
        node.wait_unready(survivor.peer_address)
    assert_stays_unready(*wiped)


def test_a_target_rejects_a_cluster_formed_again(make_deployment, binaries, upstream, tmp_path, cleanup):
    deployment = make_deployment().start()
    # The example has no TLS client, so the mock relays the current keys to it.
    upstream.default = lambda _: Reply(200, deployment.jwks())
    service = Service("notification-policy", tmp_path, binaries, [upstream.url])
    cleanup.callback(service.kill)
    service.start()

    def write(name):
        run = deployment.run(deployment.create_tenant(tmp_path / name))
        grant = run.acquire(f"notification-policy/{name}")["grant"]
        return service.write(
            "PUT", f"/v1/notification-policies/{name}", grant, POLICY, {"If-None-Match": "*"}
        )

    old = deployment.jwks()
    assert write("first").is_success
    deployment.close()
    for node in deployment.nodes:
        node.wipe()
    new = deployment.start().jwks()
    assert new["keys"] == old["keys"] and new["cluster"] != old["cluster"]
    rejection = write("second")
    assert (rejection.status_code, rejection.json()["error"]) == (401, "unauthenticated")
    assert service.get("/v1/notification-policies/second").status_code == httpx.codes.NOT_FOUND


@pytest.mark.matrix
def test_a_restored_node_keeps_the_cluster_id(make_deployment, tmp_path):
    deployment = make_deployment().start()
    cluster_id = deployment.jwks()["cluster"]
    deployment.cli("cluster", "backup", tmp_path / "backup")
    deployment.close()
    for node in deployment.nodes:
        node.wipe()
    first, *others = deployment.nodes
    deployment.cli("cluster", "restore", tmp_path / "backup", "--config", first.config_file)
    first.start().wait_ready()
    for node in others:
        node.start().wait_unready("cluster add")
        deployment.cli("cluster", "add", node.id, node.peer_address)
    assert deployment.wait_ready().jwks()["cluster"] == cluster_id


@pytest.mark.matrix
def test_an_expired_certificate_stops_the_start_until_it_is_renewed(make_deployment):
    deployment = make_deployment(size=1)
    [node] = deployment.nodes
    certificates.expire(node)
    before = contents(deployment.directory)
    assert node.start("--bootstrap").process.wait() != 0
    assert all(part in node.log for part in ["node.pem", "expired", "--renew"]), node.log
    assert contents(deployment.directory) == before
    deployment.issue("--node", 1, "--renew")
    deployment.start()


@pytest.mark.matrix
def test_a_node_from_another_init_is_reported(make_deployment):
    deployment, other = make_deployment(size=2), make_deployment(size=2)
    first, second = deployment.nodes
    for name in ["ca.pem", "node.pem", "node-key.pem"]:
        (other.nodes[1].directory / name).replace(second.directory / name)
    second.start()
    assert second.peer_address in first.start().wait_unready("certificate")
