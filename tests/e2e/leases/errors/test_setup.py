"""Errors for a wrong credential, a wrong URL scheme and a cluster that was never bootstrapped."""

import pytest

from harness import wait_until


@pytest.mark.parametrize(
    ("role", "method", "path", "needed"),
    [
        ("auditor", "POST", "/v1/runs", "orchestrator"),
        ("orchestrator", "GET", "/v1/tokens", "admin"),
        ("target", "GET", "/v1/audit", "auditor"),
        ("admin", "GET", "/v1/cluster/audit/export", "operator"),
    ],
)
def test_a_403_names_the_needed_role(role, method, path, needed, tenant):
    response = tenant.role(role).send(method, path, {"name": "job"} if method == "POST" else None)
    assert response.status_code == 403
    assert f"`{needed}`" in response.json()["detail"]
    assert f"has the role `{role}`" in response.json()["detail"]


def test_the_cli_names_the_needed_role(tenant):
    result = tenant.cli("token", "list")
    assert result.returncode == 4
    assert "`admin`" in result.stderr


@pytest.mark.matrix
def test_plain_http_to_a_tls_node_suggests_https(make_cluster, binaries, tmp_path):
    certs = tmp_path / "certs"
    binaries.cli("cluster", "certs", "--dir", certs, "--name", "test", "--node", "1=127.0.0.1")
    config = {"tls.api_cert_file": f"{certs}/node-1.pem", "tls.api_key_file": f"{certs}/node-1-key.pem"}
    cluster = make_cluster(1, config=config, start=False)
    node = cluster.nodes[0].start("--bootstrap")
    response = wait_until("the node responds", lambda: node.get("/healthz"))
    assert response.status_code == 400
    assert "use https://" in response.json()["detail"]
    assert "use https://" in cluster.cli("cluster", "status", check=False).stderr


@pytest.mark.matrix
def test_a_node_that_waits_for_bootstrap_names_the_option(make_cluster):
    cluster = make_cluster(1, start=False)
    node = cluster.nodes[0].start().wait_listening()
    wait_until("the log names the option", lambda: "--bootstrap" in node.log)
    assert "--bootstrap" in node.get("/readyz").text
    result = cluster.cli("cluster", "status", check=False)
    assert "--bootstrap" in result.stdout + result.stderr
