"""`gateway add kubernetes --context` takes a cluster and its credential from a kubeconfig."""

import base64
import json
import ssl

import pytest

from gateway.confine.account import plain
from gateway.real.apiserver import ENV, TOKEN
from gateway.real.apiserver import apiserver as apiserver
from gateway.real.support import program
from gateway.test_http_process import certificate
from harness import wait_until
from harness.gateway import Reply

from .project import SECRET

ADD = "kubernetes --context prod"
EXEC = {"apiVersion": "client.authentication.k8s.io/v1", "command": "./plugin", "interactiveMode": "Never"}


def write_kubeconfig(project, server, user, cluster=None):
    """The current context is another, whose user the gateway must not copy."""
    config = {
        "current-context": "lab",
        "clusters": [{"name": "main", "cluster": {"server": str(server), **(cluster or {})}}],
        "users": [{"name": "prod", "user": user}, {"name": "lab", "user": {"token": "canary-of-the-lab"}}],
        "contexts": [
            {"name": name, "context": {"cluster": "main", "user": name}} for name in ("lab", "prod")
        ],
    }
    project.write("~/.kube/config", json.dumps(config))


def write_plugin(project, script, path="~/.kube/plugin"):
    project.write(path, f"#!/bin/sh\n{script}\n")
    project.run(f"chmod +x {path}")


def prints(**status):
    return f"echo '{json.dumps({'kind': 'ExecCredential', 'status': status})}'"


def encoded(file):
    return base64.b64encode(file.read_bytes()).decode()


@pytest.mark.matrix
def test_kubectl_writes_with_the_token_of_a_plugin(project, apiserver):
    ca = {"certificate-authority-data": encoded(apiserver.ca_file)}
    write_kubeconfig(project, apiserver.base_url, {"exec": EXEC}, ca)
    write_plugin(project, prints(token=TOKEN))
    assert "warning" not in project.add(ADD, "").stderr
    assert "canary" not in project.secret_file(*project.upstreams).read_text()

    write_plugin(project, "exit 3")
    project.up()
    create = plain(f"{program('kubectl', 'kubernetes')} --context prod create namespace from-plugin")
    rejected = project.attempt(plain(f"curl -sS {str(apiserver.base_url).rstrip('/')}/version"))
    assert "exit status: 3" in rejected.stdout
    wait_until("doctor shows it", lambda: "cannot be renewed" in project.attempt("ringfence doctor").stdout)

    write_plugin(project, prints(token=TOKEN))
    wait_until("kubectl succeeds", lambda: project.with_env(**ENV).attempt(create).returncode == 0)
    assert apiserver.get("/api/v1/namespaces/from-plugin").is_success


@pytest.mark.matrix
def test_a_plugin_gets_its_arguments_and_the_profile_with_which_it_was_added(project, api):
    settings = {"args": ["two words"], "env": [{"name": "ROLE", "value": "a"}], "provideClusterInfo": True}
    write_kubeconfig(project, api.url, {"exec": EXEC | settings | {"command": "plugin"}})
    report = 'printf "%s\\n" "$1" "$ROLE" "$AWS_PROFILE" "$KUBERNETES_EXEC_INFO" >~/seen'
    write_plugin(project, f"{report}; {prints(token=SECRET)}")
    project.run(f"PATH=~/.kube:$PATH AWS_PROFILE=first ringfence gateway add {ADD}; rm ~/seen")

    assert "is valid" in project.run("AWS_PROFILE=second ringfence gateway check")
    *words, request = (project.home / "seen").read_text().splitlines()
    assert words == ["two words", "a", "first"]
    assert json.loads(request)["apiVersion"] == EXEC["apiVersion"]
    assert json.loads(request)["spec"]["cluster"]["server"] == api.url


@pytest.mark.parametrize("user", [{"token": SECRET}, {"tokenFile": "token"}], ids=["token", "file"])
def test_a_token_is_that_of_the_named_context(project, api, user):
    write_kubeconfig(project, api.url, user)
    project.write("~/.kube/token", f"{SECRET}\n")
    assert "rejected the credential" in project.fail_to_add("kubernetes --context lab", "")
    assert "warning" not in project.add(ADD, "").stderr


def test_a_client_certificate_is_presented(project, tmp_path):
    server, (cert, key) = certificate(tmp_path, "server"), certificate(tmp_path, "client")
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=cert)
    tls.load_cert_chain(*server)
    tls.verify_mode = ssl.CERT_REQUIRED
    api = project.api(tls)
    api.default = Reply(200, {})
    user = {"client-certificate": str(cert), "client-key-data": encoded(key)}
    write_kubeconfig(project, api.url, user, {"certificate-authority": str(server[0])})

    project.fail_to_add("kubernetes --context lab", "")
    assert api.requests == []
    project.add(ADD, "")
    assert "authorization" not in api.requests[0].headers


def test_a_context_is_not_used_for_another_url(project, api):
    write_kubeconfig(project, f"{api.url}/prod", {"token": SECRET})
    project.add(f"{ADD} --offline", "")
    project.config.write_text(project.config.read_text().replace(f"{api.url}/prod", f"{api.url}/staging"))
    assert f"is for {api.url}/prod" in project.attempt("ringfence gateway check").stderr
    assert api.requests == []


@pytest.mark.matrix
def test_an_unusable_context_is_rejected_with_the_cause(project, api):
    for user, cluster, cause in [
        ({}, {}, "has no credential"),
        ({"token": SECRET, "as": "viewer"}, {}, "impersonation"),
        ({"token": SECRET}, {"insecure-skip-tls-verify": True}, "`certificate-authority`"),
        ({"exec": EXEC | {"interactiveMode": "Always"}}, {}, "needs a terminal"),
    ]:
        write_kubeconfig(project, api.url, user, cluster)
        assert cause in project.fail_to_add(ADD, "", code=2)
    assert '"lab", "prod"' in project.fail_to_add("kubernetes --context absent", "", code=2)


@pytest.mark.matrix
def test_an_unusable_plugin_is_rejected_with_the_cause(project, api):
    write_kubeconfig(project, api.url, {"exec": EXEC})
    assert "/plugin" in project.fail_to_add(ADD, "")
    for script, cause in [
        (f"echo {SECRET}", "did not print JSON"),
        (prints(clientKeyData=SECRET), "not supported"),
        (prints(token=SECRET, expirationTimestamp="2020-01-01T00:00:00Z"), "already expired"),
        (prints(token=SECRET, expirationTimestamp="tomorrow"), "RFC 3339"),
        ("echo Sign in first. >&2; exit 1", "Sign in first."),
    ]:
        write_plugin(project, script)
        assert cause in project.fail_to_add(ADD, "")
    assert api.requests == []


@pytest.mark.matrix
def test_a_confined_command_cannot_edit_the_plugin(project, api):
    write_kubeconfig(project, api.url, {"exec": EXEC | {"command": str(project.directory / "plugin")}})
    write_plugin(project, prints(token=SECRET), "plugin")
    project.add(ADD, "")
    project.up()
    project.only_unconfined("echo >>plugin")


@pytest.mark.matrix
def test_a_confined_command_does_not_start_beside_the_token_file(project, api):
    write_kubeconfig(project, api.url, {"tokenFile": str(project.directory / "token")})
    project.write("token", SECRET)
    project.add(ADD, "")
    project.up()
    assert "`tokenFile`" in project.refused()
