"""Python's Kubernetes clients reach an upstream through the gateway, and another cluster directly."""

import json
import sys

import pytest

from harness.gateway import Reply
from harness.selection import first_in_ci

from ..http_support import BEARER
from ..transparent.support import FILES
from .clients import GATEWAYS, OWN, credentials, python

CONFIG_MAP = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a", "namespace": "ops"}}
KUBERNETES = f"""
from kubernetes import client, config
config.load_kube_config()
client.CoreV1Api().create_namespaced_config_map("ops", {CONFIG_MAP})
"""
# By default, lightkube would prefer the service account of a pod that runs the tests.
LIGHTKUBE = f"""
from lightkube import Client, KubeConfig, codecs
Client(KubeConfig.from_env(service_account="none")).create(codecs.from_dict({CONFIG_MAP}))
"""


@pytest.fixture(params=first_in_ci("kubernetes", "lightkube"))
def create(request):
    return [sys.executable, "-c", KUBERNETES] if request.param == "kubernetes" else python(LIGHTKUBE)


@pytest.fixture
def gateway(make_gateway, upstream, secure):
    upstream.default = secure.default = Reply(201, CONFIG_MAP)
    return make_gateway(
        f'[upstreams.k8s]\npreset = "kubernetes"\nurl = "{upstream.url}"\nauth = {BEARER}', FILES
    )


def write_kubeconfig(home, server, authority):
    config = {
        "current-context": "own",
        "contexts": [{"name": "own", "context": {"cluster": "own", "user": "own"}}],
        "clusters": [{"name": "own", "cluster": {"server": server.url, "certificate-authority": "ca.pem"}}],
        "users": [{"name": "own", "user": {"token": "own"}}],
    }
    (home / ".kube").mkdir()
    (home / ".kube/ca.pem").write_text(authority.file.read_text())
    (home / ".kube/config").write_text(json.dumps(config))


def test_a_client_needs_no_kubeconfig(session, gateway, upstream, create):
    session(gateway).output(*create)
    assert credentials(upstream) == [GATEWAYS]


@pytest.mark.matrix
def test_the_user_s_context_for_the_upstream_leads_to_the_gateway(
    session, gateway, upstream, authority, home, create
):
    write_kubeconfig(home, upstream, authority)
    session(gateway).output(*create)
    assert credentials(upstream) == [GATEWAYS]


@pytest.mark.matrix
@pytest.mark.parametrize("env", [{}, {"RINGFENCE_TEST_PORTABLE": "1"}], ids=["linux", "portable"])
def test_another_cluster_gets_the_user_s_credential(
    session, gateway, upstream, secure, authority, home, create, env
):
    write_kubeconfig(home, secure, authority)
    session(gateway, env=env).output(*create)
    assert (credentials(upstream), credentials(secure)) == ([], [OWN])
