"""The Kubernetes recipe, with kube-apiserver, the official Python client and kubectl."""

import json
import uuid

import pytest

from harness.gateway import DROP

from ..test_http_process import certificate
from .apiserver import TOKEN
from .support import holder, program, recipe, relay, run_client

SETTINGS = {"metadata": {"name": "settings"}, "data": {"mode": "first"}}


@pytest.fixture(scope="module")
def sdk():
    """The client library, which is too slow to import when these tests are deselected."""
    import kubernetes

    return kubernetes


@pytest.fixture
def namespace(apiserver, tenant):
    apiserver.post("/api/v1/namespaces", json={"metadata": {"name": tenant.name}}).raise_for_status()
    return tenant.name


@pytest.fixture
def connect(sdk, apiserver, make_gateway, tenant, namespace, cleanup):
    def connect(url=apiserver.base_url):
        files = {"kubernetes.token": TOKEN, "kubernetes-ca.pem": apiserver.ca_file.read_text()}
        gateway = make_gateway(recipe("kubernetes", url), files)
        run = holder(tenant, f"kubernetes/{namespace}/**").api
        settings = sdk.client.Configuration(host=f"{gateway.url}/kubernetes")
        settings.proxy = None
        client = sdk.client.ApiClient(settings, "Authorization", f"Bearer {run.token}")
        return sdk.client.CoreV1Api(cleanup.enter_context(client))

    return connect


@pytest.fixture
def stored(apiserver, namespace):
    """Read the ConfigMap directly from the API server."""
    return lambda: apiserver.get(f"/api/v1/namespaces/{namespace}/configmaps/settings").json()


@pytest.fixture
def rejected(sdk):
    return lambda text: pytest.raises(sdk.client.ApiException, match=text)


def key(value=None):
    return {"Idempotency-Key": value or str(uuid.uuid4())}


def create(core, namespace, idempotency_key=None):
    return core.create_namespaced_config_map(namespace, SETTINGS, _headers=key(idempotency_key))


def replace(core, read, mode, **headers):
    read.data = {"mode": mode}
    return core.replace_namespaced_config_map(
        "settings", read.metadata.namespace, read, _headers=key() | headers
    )


@pytest.mark.matrix
def test_client_creates_once_lists_and_deletes(connect, namespace, stored, rejected):
    core = connect()
    created = create(core, namespace, "same")
    assert create(core, namespace, "same") == created
    with rejected("AlreadyExists"):
        create(core, namespace)
    assert [item.data for item in core.list_namespaced_config_map(namespace).items] == [SETTINGS["data"]]
    options = {"preconditions": {"resourceVersion": created.metadata.resource_version}}
    core.delete_namespaced_config_map("settings", namespace, body=options, _headers=key())
    assert stored()["reason"] == "NotFound"


@pytest.mark.matrix
def test_update_needs_the_current_version_in_the_body(connect, namespace, stored, rejected):
    core = connect()
    create(core, namespace)
    read = core.read_namespaced_config_map("settings", namespace)
    replace(core, read, "second")
    with rejected("the object has been modified"):
        replace(core, read, "stale")
    with rejected("ignores If-Match"):
        replace(core, read, "stale", **{"If-Match": '"1"'})
    # The API server treats each of these as an unconditional update.
    for read.metadata.resource_version in (None, "", "0", "00"):
        with rejected("precondition_required"):
            replace(core, read, "blind")
    assert stored()["data"] == {"mode": "second"}


@pytest.mark.matrix
def test_other_namespaces_and_kinds_are_rejected(connect, namespace, rejected):
    core = connect()
    with rejected("out_of_scope"):
        create(core, "default")
    with rejected("no gateway route"):
        core.list_namespaced_secret(namespace)


@pytest.mark.matrix
def test_watch_delivers_each_event_while_the_stream_is_open(sdk, connect, namespace):
    core = connect()
    created = create(core, namespace)
    events = sdk.watch.Watch().stream(
        core.list_namespaced_config_map, namespace, resource_version="0", _request_timeout=30
    )
    assert next(events)["type"] == "ADDED"
    replace(core, created, "second")
    assert next(events)["object"].data == {"mode": "second"}
    events.close()


@pytest.mark.matrix
def test_client_scales_a_deployment(sdk, apiserver, connect, namespace, rejected):
    labels = {"app": "web"}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "web", "image": "web"}]}}
    body = {"metadata": {"name": "web"}, "spec": {"selector": {"matchLabels": labels}, "template": template}}
    apiserver.post(f"/apis/apps/v1/namespaces/{namespace}/deployments", json=body).raise_for_status()
    apps = sdk.client.AppsV1Api(connect().api_client)
    version = apps.read_namespaced_deployment("web", namespace).metadata.resource_version

    def scale(replicas):
        patch = {"metadata": {"resourceVersion": version}, "spec": {"replicas": replicas}}
        apps.patch_namespaced_deployment_scale(
            "web", namespace, patch, _headers=key(), _content_type="application/merge-patch+json"
        )

    scale(3)
    with rejected("the object has been modified"):
        scale(5)
    assert apps.read_namespaced_deployment("web", namespace).spec.replicas == 3


@pytest.mark.matrix
def test_lookup_settles_a_creation_whose_response_was_lost(apiserver, connect, upstream, namespace, stored):
    upstream.default = relay(apiserver)
    upstream.script(relay(apiserver, lose_response=True))
    assert create(connect(upstream.url), namespace).metadata.uid == stored()["metadata"]["uid"]
    assert len(upstream.writes) == 1


@pytest.mark.matrix
def test_lookup_does_not_accept_the_object_of_another_operation(
    apiserver, connect, upstream, namespace, rejected
):
    upstream.default = relay(apiserver)
    core = connect(upstream.url)
    create(core, namespace)
    upstream.script(DROP)
    with rejected("outcome_unknown"):
        create(core, namespace)


@pytest.mark.matrix
def test_only_a_successful_resend_settles_an_update(
    apiserver, connect, upstream, namespace, stored, rejected
):
    upstream.default = relay(apiserver)
    core = connect(upstream.url)
    created = create(core, namespace)
    upstream.script(DROP)
    updated = replace(core, created, "request lost")
    assert stored()["data"] == {"mode": "request lost"}

    upstream.script(relay(apiserver, lose_response=True))
    with rejected("outcome_unknown"):
        replace(core, updated, "response lost")
    assert stored()["data"] == {"mode": "response lost"}


@pytest.fixture
def connect_kubectl(apiserver, make_gateway, tenant, namespace, tmp_path):
    """Return kubectl, which sends no key or version, needs discovery, and sends a token only over TLS."""
    (cert, tls_key), run = certificate(tmp_path, "gateway"), holder(tenant, f"kubernetes/{namespace}/**")
    routes = "".join(
        f"""
        [[upstreams.kubernetes.routes]]
        method = "{method}"
        path = "{path}"
        resource = "kubernetes/{resource}"
        action = "{method.lower()}"
        key_optional = true"""
        for method, path, resource in [
            *(("GET", path, "discovery") for path in ("/api", "/api/v1", "/apis")),
            ("DELETE", "/api/v1/namespaces/{namespace}/configmaps/{name}", "{namespace}/configmaps/{name}"),
        ]
    )

    def start(*headers):
        config = f"""
            tls = {{ cert_file = "{cert}", key_file = "{tls_key}" }}
            [upstreams.kubernetes]
            mode = "explicit"
            url = "{apiserver.base_url}"
            ca_file = "{apiserver.ca_file}"
            auth = {{ type = "bearer", secret_file = "token" }}
            query = ["timeout"]
            headers = {json.dumps(headers)}
            {routes}"""
        gateway = make_gateway(config, {"token": TOKEN})
        flags = f"""--server={gateway.url}/kubernetes --certificate-authority={cert}
            --token={run.api.token} --namespace={namespace}"""
        return lambda *args: run_client(tmp_path, program("kubectl", "kubernetes"), *flags.split(), *args)

    return start


@pytest.mark.matrix
def test_kubectl_impersonation_is_rejected_or_applied(apiserver, connect_kubectl, namespace, stored):
    apiserver.post(f"/api/v1/namespaces/{namespace}/configmaps", json=SETTINGS).raise_for_status()
    undeclared, declared = connect_kubectl(), connect_kubectl("Impersonate-*")
    delete = ("delete", "configmap", "settings", "--wait=false")
    # With discovery in its cache, kubectl gets as far as the DELETE.
    assert "NotFound" in undeclared("delete", "configmap", "absent").stderr
    for kubectl, message in ((undeclared, "Error from server"), (declared, 'User "nobody" cannot delete')):
        refused = kubectl("--as=nobody", *delete)
        assert stored().get("data") == SETTINGS["data"]
        assert refused.returncode != 0 and message in refused.stderr, refused.stderr
    assert undeclared(*delete).returncode == 0
    assert stored()["reason"] == "NotFound"


@pytest.mark.matrix
def test_kubectl_prints_the_header_and_the_setting(connect_kubectl):
    kubectl, delete = connect_kubectl(), ("delete", "configmap", "absent")
    # This caches discovery, whose errors kubectl does not print in full.
    assert "NotFound" in kubectl(*delete).stderr
    rejected = kubectl("--as=nobody", *delete)
    assert "impersonate-user" in rejected.stderr and "`headers`" in rejected.stderr, rejected.stderr
