"""The `kubernetes` preset, with kube-apiserver, kubectl and Helm."""

import base64
import json
import os
import re
import shlex
import ssl
import sys
from contextlib import closing
from dataclasses import dataclass

import pytest

from approvals.rules.tenant import Run
from harness import holds_for, wait_until
from harness.gateway import MockUpstream, Reply
from harness.selection import first_in_ci, in_ci

from ..real.apiserver import ENV, TOKEN
from ..real.support import TOOLS, holder, run_client
from ..test_http_process import certificate

PASSWORD = "hunter2-Zq81-database-password"
ENCODED = base64.b64encode(PASSWORD.encode()).decode()
MERGE_PATCH = {"stringData": {"password": PASSWORD}}
JSON_PATCH = [{"op": "add", "path": "/data", "value": {"password": ENCODED}}]
SETTINGS = """
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {mode: %s}
"""
FILES = {
    "first.yaml": SETTINGS % "first",
    "second.yaml": SETTINGS % "second",
    "web.yaml": """
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: web, image: images.test/web}]}
""",
    "secret.yaml": f"""
apiVersion: v1
kind: Secret
metadata: {{name: database}}
data: {{password: {ENCODED}}}
stringData: {{copy: {PASSWORD}}}
""",
    "chart/Chart.yaml": "{apiVersion: v2, name: demo, version: 1.0.0}",
    "chart/values.yaml": "mode: first",
    "chart/templates/settings.yaml": SETTINGS % "{{ .Values.mode | quote }}",
}
FILES["chart/templates/web.yaml"] = FILES["web.yaml"]
PYTHON_CREATE = """
import os
from kubernetes import client, config
config.load_kube_config()
body = {"metadata": {"name": "settings"}, "data": {"mode": "first"}}
client.CoreV1Api().create_namespaced_config_map(os.environ["NS"], body)
"""
JAVASCRIPT_CREATE = """
const library = process.env.NODE_PATH + "/@kubernetes/client-node/dist/index.js";
const { CoreV1Api, KubeConfig } = await import(library);
const config = new KubeConfig();
config.loadFromDefault();
const body = { metadata: { name: "settings" }, data: { mode: "first" } };
await config.makeApiClient(CoreV1Api).createNamespacedConfigMap({ namespace: process.env.NS, body });
"""
LIBRARIES = {
    "python": [sys.executable, "-c", PYTHON_CREATE],
    "javascript": ["node", "--input-type=module", "-e", JAVASCRIPT_CREATE],
}
KINDS = ("api/v1/%s/configmaps", "api/v1/%s/secrets", "apis/apps/v1/%s/deployments")
TIME = r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d[\d.]*(Z| [-+]\d{4}( \w+)?)|\w{3} \w{3} +\d+ \d\d:\d\d:\d\d \d{4}"
UID = r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"


@dataclass(frozen=True)
class Result:
    code: int
    stdout: str
    stderr: str


def finish(process):
    return Result(process.wait(120), process.stdout, process.stderr)


def succeeded(result):
    assert result.code == 0, result.stderr
    return result.stdout


def assert_rejected(result, *parts):
    """Check that the client failed and printed the reason itself, apart from the line that `exec` adds."""
    printed = re.sub(r"(?m)^ringfence: .*\n", "", result.stderr)
    assert result.code != 0 and all(part in printed for part in parts), result.stderr


def write_files(home):
    for name, text in FILES.items():
        (home / name).parent.mkdir(parents=True, exist_ok=True)
        (home / name).write_text(text)
    return home


def write_kubeconfig(file, current, **contexts):
    """Each context is a server, its CA file, a token and a namespace."""
    config = {"apiVersion": "v1", "kind": "Config", "current-context": current}
    for name, (server, ca_file, token, namespace) in contexts.items():
        for kind, entry in {
            "cluster": {"server": str(server), "certificate-authority": str(ca_file)},
            "user": {"token": token},
            "context": {"cluster": name, "user": name, "namespace": namespace},
        }.items():
            config.setdefault(f"{kind}s", []).append({"name": name, kind: entry})
    file.parent.mkdir(exist_ok=True)
    file.touch(0o600)
    file.write_text(json.dumps(config))


@pytest.fixture(scope="module")
def ca_file(apiserver):
    return apiserver.ca_file


@pytest.fixture
def make_namespace(apiserver, tenant):
    def make(suffix):
        name = f"{tenant.name}-{suffix}"
        apiserver.post("/api/v1/namespaces", json={"metadata": {"name": name}}).raise_for_status()
        return name

    return make


@pytest.fixture
def namespace(make_namespace):
    return make_namespace("a")


@pytest.fixture
def start_gateway(make_gateway, apiserver, ca_file):
    def start(options="", top=""):
        config = f"""
            {top}
            [upstreams.k8s]
            preset = "kubernetes"
            url = "{apiserver.base_url}"
            ca_file = "{ca_file}"
            auth = {{ type = "bearer", secret_file = "token" }}
            {options}"""
        return make_gateway(config, {"token": TOKEN})

    return start


@pytest.fixture
def gateway(start_gateway):
    return start_gateway()


@pytest.fixture
def home(tmp_path):
    return write_files(tmp_path / "home")


@pytest.fixture
def start(launch, request, home, namespace):
    """Start a shell command under `exec`. `$NS` is the test's namespace, and there is no kubeconfig."""

    def start(command, *options, gateway=None, env=None):
        variables = {**ENV, "NS": namespace, **(env or {})}
        gateway = gateway or request.getfixturevalue("gateway")
        return launch(gateway, ["sh", "-ec", command], *options, home=home, env=variables)

    return start


@pytest.fixture
def run(start):
    return lambda *args, **options: finish(start(*args, **options))


@pytest.fixture
def direct(apiserver, ca_file, make_namespace, tmp_path):
    """Run a shell command with the real token. `$NS` is a namespace of its own."""
    home, namespace = write_files(tmp_path / "direct"), make_namespace("direct")
    write_kubeconfig(home / ".kube/config", "real", real=(apiserver.base_url, ca_file, TOKEN, "default"))
    path = f"{TOOLS}/bin:{os.environ['PATH']}"

    def direct(command):
        done = run_client(home, "sh", "-ec", command, PATH=path, NS=namespace, **ENV)
        return Result(done.returncode, done.stdout, done.stderr)

    direct.namespace = namespace
    return direct


@pytest.fixture
def create_settings(apiserver, namespace):
    """Create the ConfigMap of `first.yaml` directly, which is much faster than with kubectl."""

    def create(namespace=namespace):
        body = {"metadata": {"name": "settings"}, "data": {"mode": "first"}}
        apiserver.post(f"/api/v1/namespaces/{namespace}/configmaps", json=body).raise_for_status()

    return create


@pytest.fixture
def mode(apiserver, namespace):
    """Read the value in the ConfigMap `settings` from the API server."""

    def read(namespace=namespace):
        found = apiserver.get(f"/api/v1/namespaces/{namespace}/configmaps/settings")
        return found.json()["data"]["mode"] if found.status_code != 404 else None

    return read


@pytest.fixture
def writes(tenant, namespace):
    """List the operations as `ACTION RESOURCE`, with `NS` for the test's namespace."""

    def read(state="succeeded"):
        operations = sorted(tenant.auditor.items("/v1/operations"), key=lambda each: each["created_at"])
        found = (each for each in operations if state in (each["state"], "any"))
        return [f"{each['action']} {each['resource']}".replace(namespace, "NS") for each in found]

    return read


@pytest.fixture
def compare(apiserver, direct, run, namespace):
    """Run a command directly and under `exec`, and check that the output and the objects are the same."""

    def observe(result, namespace):
        objects = [
            item
            for kind in KINDS
            for item in apiserver.get(kind % f"namespaces/{namespace}").raise_for_status().json()["items"]
        ]
        for item in objects:
            # A release's record includes its time, compressed. Managers are sorted by their time.
            if item.get("type") == "helm.sh/release.v1":
                del item["data"]
            item["metadata"].get("managedFields", []).sort(key=lambda each: each["manager"])

        def normalize(text):
            text = re.sub(f"{TIME}|{UID}|/tmp/(LIVE|MERGED)-\\d+", "*", text.replace(namespace, "NS"))
            return re.sub(r'(resourceVersion|createdAt|modifiedAt)"?: "\d+"', r"\1", text)

        stored = json.dumps(objects, indent=1)
        return result.code, *(normalize(text) for text in (result.stdout, result.stderr, stored))

    def compare(command, *options, code=0):
        expected = direct(command)
        assert expected.code == code, expected.stderr
        actual = run(command, *options)
        assert observe(actual, namespace) == observe(expected, direct.namespace), actual.stderr
        return actual.stdout + actual.stderr

    return compare


@pytest.mark.matrix
@pytest.mark.parametrize("side", ["client", "server"])
def test_apply_is_the_same_as_directly(compare, writes, mode, side):
    apply = f"kubectl -n $NS apply --server-side={str(side == 'server').lower()}"
    compare(f"{apply} -f first.yaml -f web.yaml")
    compare(f"{apply} -f second.yaml")
    compare("kubectl -n $NS get configmaps,deployments -o yaml")
    create = "create" if side == "client" else "patch"
    assert mode() == "second"
    assert writes() == [
        f"{create} k8s/NS/configmaps/settings",
        f"{create} k8s/NS/deployments.apps/web",
        "patch k8s/NS/configmaps/settings",
    ]


@pytest.mark.matrix
def test_create_in_protobuf_is_the_same_as_directly(compare, run, writes):
    compare("kubectl -n $NS create configmap settings --from-literal=mode=first")
    compare("kubectl -n $NS create deployment web --image=images.test/web")
    assert "already exists" in compare("kubectl -n $NS create configmap settings", code=1)
    traced = run("kubectl -n $NS create configmap traced -v=8")
    assert "Content-Type: application/vnd.kubernetes.protobuf" in traced.stderr
    assert writes() == [
        "create k8s/NS/configmaps/settings",
        "create k8s/NS/deployments.apps/web",
        "create k8s/NS/configmaps/traced",
    ]


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("headers", "body"),
    [
        ({"Content-Type": "application/yaml"}, FILES["first.yaml"]),
        ({"Audit-ID": "job-7"}, '{"metadata": {"name": "settings"}, "data": {"mode": "first"}}'),
    ],
    ids=["YAML", "audit ID"],
)
def test_a_create_that_the_api_server_accepts_is_sent(
    gateway, tenant, namespace, mode, writes, headers, body
):
    path, headers = (
        f"/k8s/api/v1/namespaces/{namespace}/configmaps",
        {"Content-Type": "application/json"} | headers,
    )
    response = gateway.request(Run(tenant).api, "POST", path, body.encode(), key="", headers=headers)
    assert response.status_code == 201, response.text
    assert (mode(), writes()) == ("first", ["create k8s/NS/configmaps/settings"])


def test_a_create_with_a_duplicate_member_is_rejected(gateway, tenant, namespace, mode):
    """A known limit: the API server would use the last value."""
    body = b'{"metadata": {"name": "settings"}, "data": {"mode": "draft", "mode": "first"}}'
    path = f"/k8s/api/v1/namespaces/{namespace}/configmaps"
    response = gateway.request(Run(tenant).api, "POST", path, body, key="")
    assert (response.headers["ringfence-error"], mode()) == ("duplicate_field", None)


@pytest.mark.matrix
def test_a_review_of_another_user_is_a_read(gateway, tenant, writes):
    review = {"spec": {"user": "reader", "resourceAttributes": {"verb": "get", "resource": "pods"}}}
    path = "/k8s/apis/authorization.k8s.io/v1/subjectaccessreviews"
    response = gateway.request(Run(tenant).api, "POST", path, review, key="")
    assert (response.json()["status"], writes("any")) == ({"allowed": False}, [])


def test_a_watch_that_offers_a_websocket_is_served_over_http(gateway, tenant, namespace, create_settings):
    create_settings()
    offer = {
        "Connection": "Upgrade",
        "Upgrade": "websocket",
        "Sec-WebSocket-Version": "13",
        "Sec-WebSocket-Key": "A" * 22 + "==",
    }
    path = f"/k8s/api/v1/namespaces/{namespace}/configmaps?watch=true&timeoutSeconds=2"
    response = gateway.request(Run(tenant).api, "GET", path, headers=offer)
    assert (response.status_code, response.json()["type"]) == (200, "ADDED"), response.text


@pytest.mark.matrix
@pytest.mark.parametrize("has_kubeconfig", in_ci([True, False], True))
@pytest.mark.parametrize("language", in_ci(LIBRARIES, "javascript"))
def test_a_client_library_writes_through_the_gateway(
    run, home, apiserver, ca_file, mode, writes, language, has_kubeconfig
):
    if has_kubeconfig:
        write_kubeconfig(
            home / ".kube/config", "work", work=(apiserver.base_url, ca_file, "expired-token", "default")
        )
    succeeded(run(shlex.join(LIBRARIES[language]), env={"NODE_PATH": TOOLS / "kubernetes-node/node_modules"}))
    assert (mode(), writes()) == ("first", ["create k8s/NS/configmaps/settings"])


@pytest.mark.matrix
def test_objects_with_generated_names_are_all_created(run, home, apiserver, namespace):
    (home / "job.yaml").write_text("apiVersion: v1\nkind: ConfigMap\nmetadata: {generateName: job-}\n")
    create = "kubectl -n $NS create -f job.yaml -o name"
    created = succeeded(run(f"{create}; {create}", "--allow", f"k8s/{namespace}/**")).split()
    stored = apiserver.get(f"/api/v1/namespaces/{namespace}/configmaps").json()["items"]
    assert sorted(created) == [f"configmap/{each['metadata']['name']}" for each in stored]
    assert len(stored) == 2


@pytest.mark.matrix
def test_namespaces_and_cluster_scoped_objects_are_the_same_as_directly(compare, writes):
    compare("kubectl create namespace $NS-new")
    compare("kubectl label namespace $NS-new team=a")
    compare("kubectl get namespace $NS-new -o yaml")
    compare("kubectl delete namespace $NS-new --wait=false")
    compare("kubectl create clusterrole $NS:reader --verb=get --resource=pods")
    *namespaces, role = writes()
    assert namespaces == ["create k8s/NS-new", "patch k8s/NS-new", "delete k8s/NS-new"]
    assert role.startswith("create k8s/_cluster/clusterroles.rbac.authorization.k8s.io/NS")


@pytest.mark.matrix
def test_patch_scale_replace_and_delete_are_the_same_as_directly(compare, writes, mode):
    compare("kubectl -n $NS create -f first.yaml -f web.yaml")
    patch = "kubectl -n $NS patch configmap settings"
    compare(f"""{patch} -p '{{"data": {{"mode": "strategic"}}}}'""")
    compare(f"""{patch} --type=merge -p '{{"data": {{"mode": "merge"}}}}'""")
    compare(f"""{patch} --type=json -p '[{{"op": "replace", "path": "/data/mode", "value": "json"}}]'""")
    compare("kubectl -n $NS replace -f second.yaml")
    compare("kubectl -n $NS scale deployment web --replicas=3")
    compare("kubectl -n $NS scale deployment web --current-replicas=3 --replicas=5")
    compare("kubectl -n $NS delete -f second.yaml -f web.yaml")
    assert "NotFound" in compare("kubectl -n $NS delete configmap settings", code=1)
    assert mode() is None
    assert writes()[2:] == [
        *["patch k8s/NS/configmaps/settings"] * 3,
        "update k8s/NS/configmaps/settings",
        "patch k8s/NS/deployments.apps/web",
        "update k8s/NS/deployments.apps/web",
        "delete k8s/NS/configmaps/settings",
        "delete k8s/NS/deployments.apps/web",
    ]


@pytest.mark.matrix
def test_the_api_server_reports_an_outdated_update_itself(compare, mode):
    compare("kubectl -n $NS create -f first.yaml; kubectl -n $NS get configmap settings -o yaml >read.yaml")
    compare("kubectl -n $NS replace -f second.yaml")
    assert "the object has been modified" in compare("kubectl -n $NS replace -f read.yaml", code=1)
    assert mode() == "second"


@pytest.mark.long
def test_diff_dry_runs_and_reviews_are_reads(compare, tenant, writes, mode, namespace):
    compare("kubectl -n $NS apply -f first.yaml")
    # A write would wait for this lease.
    holder(tenant, f"k8s/{namespace}/**")
    assert "+  mode: second" in compare("kubectl -n $NS diff -f second.yaml", code=1)
    for command in (
        "apply -f second.yaml -f web.yaml",
        "apply --server-side -f web.yaml",
        "create configmap other",
        "replace -f second.yaml",
        "delete configmap settings",
    ):
        assert "(server dry run)" in compare(f"kubectl -n $NS {command} --dry-run=server")
    assert compare("kubectl -n $NS auth can-i delete configmaps") == "yes\n"
    compare("kubectl -n $NS auth can-i --list")
    assert (mode(), writes("any")) == ("first", ["create k8s/NS/configmaps/settings"])


@pytest.mark.matrix
def test_watch_prints_each_event_while_it_is_open(start, run, namespace):
    succeeded(run("kubectl -n $NS apply -f first.yaml"))
    output = r"""-o 'jsonpath={.type} {.object.data.mode}{"\n"}' --output-watch-events"""
    watch = start(f"kubectl -n $NS get configmaps --watch {output}", "--allow", f"k8s/{namespace}/**")
    wait_until("the object is listed", lambda: watch.stdout == "ADDED first\n")
    succeeded(run("kubectl -n $NS apply -f second.yaml"))
    wait_until("the change is printed", lambda: watch.stdout.endswith("MODIFIED second\n"))
    succeeded(run("kubectl -n $NS delete -f second.yaml"))
    wait_until("the deletion is printed", lambda: watch.stdout.endswith("DELETED second\n"))
    assert (watch.running, watch.stdout.count("\n"), watch.stderr) == (True, 3, "")


@pytest.mark.matrix
def test_a_quiet_watch_outlasts_the_upstream_timeout(start_gateway, start, apiserver, namespace):
    command = "kubectl -n $NS get configmaps --watch -o name"
    watch = start(command, gateway=start_gateway("timeout_ms = 1000"))
    holds_for("the watch is open", lambda: watch.running, 4)
    path = f"/api/v1/namespaces/{namespace}/configmaps"
    apiserver.post(path, json={"metadata": {"name": "late"}}).raise_for_status()
    wait_until("the object is printed", lambda: watch.stdout == "configmap/late\n")


@pytest.mark.matrix
def test_helm_is_the_same_as_directly(compare, writes, mode, namespace):
    allow = ("--name", "deployer", "--allow", f"k8s/{namespace}/**")
    compare("helm -n $NS install demo ./chart", *allow)
    assert mode() == "first"
    compare("helm -n $NS upgrade demo ./chart --set mode=second", *allow)
    assert mode() == "second"
    compare("helm -n $NS get manifest demo", *allow)
    compare("helm -n $NS rollback demo 1", *allow)
    assert mode() == "first"
    compare("helm -n $NS uninstall demo", *allow)
    assert mode() is None
    assert {"create k8s/NS/secrets/sh.helm.release.v1.demo.v1", "delete k8s/NS/deployments.apps/web"} <= set(
        writes()
    )


@pytest.mark.matrix
def test_another_run_uninstalls_a_release_once_it_has_accepted_its_objects(run, mode, binaries):
    succeeded(run("helm -n $NS install demo ./chart"))
    rejected = run("helm -n $NS uninstall demo", "--name", "cleanup")
    assert rejected.code == 1 and mode() == "first"

    for arguments in re.findall(r"`ringfence (run accept [^`]+)`", rejected.stderr):
        succeeded(run(f"{binaries.ringfence} {arguments}", "--name", "cleanup"))
    succeeded(run("helm -n $NS uninstall demo", "--name", "cleanup"))
    assert mode() is None


@pytest.mark.matrix
def test_a_run_limited_to_a_namespace_has_discovery_and_works_there(compare, mode, namespace):
    for command in (
        "kubectl version",
        "kubectl api-resources -o name | sort",
        "kubectl explain deployment.spec.replicas",
        "kubectl auth whoami",
        "kubectl -n $NS auth can-i create deployments",
        "kubectl -n $NS apply -f first.yaml -f web.yaml",
        "kubectl -n $NS get all -o name",
        "kubectl -n $NS describe configmap settings",
        "kubectl -n $NS delete deployments --all",
    ):
        compare(command, "--allow", f"k8s/{namespace}/**")
    assert mode() == "first"


@pytest.mark.matrix_except("*--all-namespaces")
@pytest.mark.parametrize(
    "command",
    [
        "kubectl -n $OTHER apply -f second.yaml",
        "kubectl -n $OTHER get configmaps",
        *first_in_ci(
            "kubectl get configmaps --all-namespaces",
            "kubectl -n $OTHER create configmap new",
            "kubectl -n $OTHER create configmap new --dry-run=server",
            "kubectl -n $OTHER delete configmap settings",
            "kubectl get namespaces",
            "kubectl create namespace $NS-new",
            "kubectl delete namespace $OTHER --wait=false",
            "kubectl create clusterrole $NS --verb=get --resource=pods",
        ),
        pytest.param(
            "kubectl -n $OTHER apply --server-side --force-conflicts -f second.yaml", marks=pytest.mark.matrix
        ),
        pytest.param("helm -n $OTHER install demo ./chart", marks=pytest.mark.matrix),
    ],
)
def test_a_limited_run_is_rejected_elsewhere(
    run, create_settings, make_namespace, namespace, mode, writes, command
):
    other = make_namespace("b")
    create_settings(other)
    rejected = run(command, "--allow", f"k8s/{namespace}/**", env={"OTHER": other})
    assert_rejected(rejected, "outside_allowance", "k8s/")
    assert (mode(other), writes()) == ("first", [])


@pytest.mark.matrix
def test_a_run_limited_to_one_deployment_follows_its_rollout(start, run, apiserver, namespace):
    allow = ("--allow", f"k8s/{namespace}/deployments.apps/web")
    waiting = start("kubectl -n $NS apply -f web.yaml; kubectl -n $NS rollout status deployment/web", *allow)
    wait_until("kubectl watches the rollout", lambda: "Waiting" in waiting.stdout)
    counts = ("observedGeneration", "replicas", "updatedReplicas", "readyReplicas", "availableReplicas")
    apiserver.patch(
        f"/apis/apps/v1/namespaces/{namespace}/deployments/web/status",
        json={"status": dict.fromkeys(counts, 1)},
        headers={"Content-Type": "application/merge-patch+json"},
    ).raise_for_status()
    assert "successfully rolled out" in succeeded(finish(waiting))
    assert_rejected(run("kubectl -n $NS get deployments", *allow), "outside_allowance")


@pytest.mark.matrix
@pytest.mark.parametrize(
    "command",
    [
        "kubectl -n $NS apply -f first.yaml",
        pytest.param("helm -n $NS install demo ./chart", marks=pytest.mark.matrix),
    ],
)
def test_a_write_that_waits_too_long_names_the_holder(start_gateway, run, tenant, namespace, mode, command):
    other = holder(tenant, f"k8s/{namespace}/**")
    assert_rejected(run(command, gateway=start_gateway(top="limits.wait_ms = 100")), other.id)
    assert mode() is None


@pytest.mark.matrix
def test_deleting_a_namespace_waits_for_a_lease_on_an_object_in_it(start, tenant, apiserver, namespace):
    other = holder(tenant, f"k8s/{namespace}/configmaps/settings")
    deletion = start("kubectl delete namespace $NS --wait=false")
    path = f"/v1/resources/k8s/{namespace}/configmaps/settings"
    wait_until("the deletion waits", lambda: tenant.orchestrator.call("GET", path)["waiting"])
    assert apiserver.get(f"/api/v1/namespaces/{namespace}").json()["status"]["phase"] == "Active"
    other.api.call("DELETE", f"/v1/leases/{other.lease['id']}")
    succeeded(finish(deletion))
    assert apiserver.get(f"/api/v1/namespaces/{namespace}").json()["status"]["phase"] == "Terminating"


@pytest.mark.matrix_except("*--as=reader delete*")
@pytest.mark.parametrize(
    "command",
    [
        "kubectl -n $NS --as=reader delete configmap settings",
        "kubectl -n $NS --as=reader --as-group=system:masters get configmap settings",
        pytest.param("helm -n $NS --kube-as-user=reader list", marks=pytest.mark.matrix),
    ],
)
def test_impersonation_is_rejected(run, create_settings, mode, writes, command):
    create_settings()
    # This caches discovery, whose errors kubectl does not print in full.
    succeeded(run("kubectl -n $NS get configmaps"))
    rejected = run(command)
    assert_rejected(rejected, "mpersonat")
    assert (rejected.stdout, mode(), writes("any")) == ("", "first", [])


@pytest.mark.parametrize(
    ("command", "reason"),
    first_in_ci(
        ("create token robot", "token"),
        ("exec web -- true", "exec"),
        ("get --raw /api/v1/namespaces/$NS/services/web/proxy/", "proxy"),
    ),
)
def test_unsupported_requests_are_rejected_with_the_reason(run, command, reason):
    # The pod has no node and the service does not exist, so the API server would connect to nothing.
    setup = "create serviceaccount robot", "create serviceaccount default", "run web --image=images.test/web"
    succeeded(run("; ".join(f"kubectl -n $NS {each}" for each in setup)))
    rejected = run(f"kubectl -n $NS {command}")
    [detail] = set(re.findall(r"(?m)^ringfence: .* was rejected: \w+: (.*)", rejected.stderr))
    assert_rejected(rejected, detail)
    assert reason in detail and rejected.stdout == ""


@pytest.mark.matrix_except("other body")
@pytest.mark.parametrize(
    ("options", "is_write"),
    [(None, False), ({"gracePeriodSeconds": 0}, True)],
    ids=["no body", "other body"],
)
def test_a_delete_is_a_dry_run_only_if_the_api_server_treats_it_as_one(
    compare, direct, create_settings, writes, mode, options, is_write
):
    create_settings()
    create_settings(direct.namespace)
    delete = "kubectl delete --raw /api/v1/namespaces/$NS/configmaps/settings?dryRun=All"
    compare(f"echo '{json.dumps(options)}' | {delete} -f -" if options else delete)
    assert mode() == (None if is_write else "first")
    assert writes("any") == (["delete k8s/NS/configmaps/settings"] if is_write else [])


@pytest.mark.matrix
@pytest.mark.parametrize(
    "command",
    [
        "kubectl -n $NS apply -f second.yaml",
        pytest.param("helm -n $NS upgrade demo ./chart --set mode=second", marks=pytest.mark.matrix),
    ],
)
def test_a_freeze_is_printed_with_its_reason(run, tenant, mode, command):
    succeeded(run("helm -n $NS install demo ./chart"))
    tenant.admin.call("POST", "/v1/gateway/freeze", {"frozen": True, "reason": "incident 7"})
    assert_rejected(run(command), "incident 7")
    assert mode() == "first"


@pytest.mark.matrix
def test_a_narrowed_preset_rejects_other_actions(start_gateway, run, mode):
    gateway = start_gateway('actions = ["read", "create"]')
    succeeded(run("kubectl -n $NS apply -f first.yaml", gateway=gateway))
    assert_rejected(run("kubectl -n $NS delete -f first.yaml", gateway=gateway), "`delete` is not enabled")
    assert mode() == "first"


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("address", "location"),
    [("name", "default"), ("loopback", "KUBECONFIG"), ("name", "KUBECONFIG"), ("loopback", "default")],
)
def test_the_kubeconfig_of_the_user_keeps_its_contexts(
    start_gateway, run, apiserver, ca_file, home, namespace, mode, writes, cleanup, address, location
):
    cert, key = certificate(home, "other")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(cert, key)
    other = cleanup.enter_context(closing(MockUpstream(tls)))
    other.default = Reply(200, b"other cluster")
    server, hosts = {
        "name": ("https://k8s.example.test:6443", 'hosts = ["k8s.example.test"]'),
        "loopback": (apiserver.base_url, ""),
    }[address]
    file = home / (".kube/config" if location == "default" else "clusters.json")
    write_kubeconfig(
        file,
        "work",
        lab=(other.url, cert, "lab-token", "lab"),
        work=(server, ca_file, "expired-token", namespace),
    )
    before, env = file.read_bytes(), {"KUBECONFIG": file} if location == "KUBECONFIG" else {}
    gateway = start_gateway(hosts)

    def output(command):
        return succeeded(run(command, gateway=gateway, env=env))

    assert output("kubectl config current-context") == "work\n"
    assert output("kubectl config get-contexts -o name").split() == ["k8s", "lab", "work"]
    output("kubectl apply -f first.yaml")
    assert (mode(), writes()) == ("first", ["create k8s/NS/configmaps/settings"])
    assert output("kubectl --context=k8s -n $NS get configmaps -o name") == "configmap/settings\n"
    assert output("kubectl --context=lab get --raw /version") == "other cluster"
    assert {each.headers["authorization"] for each in other.requests} == {"Bearer lab-token"}
    assert TOKEN not in output("kubectl config view --raw; env")
    assert file.read_bytes() == before


@pytest.mark.matrix
def test_a_relative_path_in_the_kubeconfig_still_starts_at_that_file(run, home, cleanup):
    (home / ".kube").mkdir()
    cert, key = certificate(home / ".kube", "other")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(cert, key)
    other = cleanup.enter_context(closing(MockUpstream(tls)))
    other.default = Reply(200, b"other cluster")
    write_kubeconfig(home / ".kube/config", "lab", lab=(other.url, cert.name, "lab-token", "lab"))
    assert succeeded(run('kubectl --kubeconfig "$KUBECONFIG" get --raw /version')) == "other cluster"


@pytest.mark.matrix
def test_a_current_context_for_another_cluster_stays_current(run, upstream, ca_file, home):
    upstream.default = Reply(200, b"other cluster")
    write_kubeconfig(home / ".kube/config", "lab", lab=(upstream.url, ca_file, "lab-token", "lab"))
    assert (
        succeeded(run("kubectl config current-context; kubectl get --raw /version")) == "lab\nother cluster"
    )
    succeeded(run("kubectl --context=k8s -n $NS apply -f first.yaml"))
    assert upstream.writes == []


@pytest.fixture
def approve(start, tenant):
    """Run a command whose write needs approval, and return the approval as the CLI and the API show it."""

    def approve(command):
        tenant.set_rules({"scope": "k8s/**", "approval": "per_operation"})
        process = start(command)
        [pending] = wait_until(
            "the write waits for approval", lambda: tenant.approver.items("/v1/approvals", state="pending")
        )
        wait_until("the link is printed", lambda: "is waiting for approval" in process.stderr)
        approval = tenant.approver.call("GET", f"/v1/approvals/{pending['id']}")
        shown = tenant.cluster.cli("approval", "show", pending["id"], token=tenant.approver.token).stdout
        tenant.approve(pending | {"approval": pending["id"]})
        succeeded(finish(process))
        return shown + json.dumps(approval)

    return approve


@pytest.mark.matrix
def test_the_approver_sees_the_data_of_a_config_map(approve, mode):
    assert '"first"' in approve("kubectl -n $NS apply -f first.yaml")
    assert mode() == "first"


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("exists", "command"),
    [
        (False, f"create secret generic database --from-literal=password={PASSWORD}"),
        (False, "apply -f secret.yaml"),
        (False, "apply --server-side -f secret.yaml"),
        (True, "apply -f secret.yaml"),
        (True, "replace -f secret.yaml"),
        (True, f"patch secret database -p '{json.dumps(MERGE_PATCH)}'"),
        (True, f"patch secret database --type=json -p '{json.dumps(JSON_PATCH)}'"),
    ],
    ids=["create", "first apply", "server-side apply", "later apply", "replace", "patch", "JSON patch"],
)
def test_the_data_of_a_secret_is_hidden_from_the_approver(approve, apiserver, namespace, exists, command):
    path = f"/api/v1/namespaces/{namespace}/secrets"
    if exists:
        apiserver.post(path, json={"metadata": {"name": "database"}}).raise_for_status()
    visible = approve(f"kubectl -n $NS {command}")
    assert apiserver.get(f"{path}/database").json()["data"]["password"] == ENCODED
    assert f"k8s/{namespace}/secrets/database" in visible
    assert PASSWORD not in visible and ENCODED not in visible


def test_the_data_of_a_secret_is_not_in_its_finished_operation(run, tenant):
    succeeded(run("kubectl -n $NS apply -f secret.yaml"))
    [listed] = tenant.auditor.items("/v1/operations")
    for reader in (tenant.approver, tenant.auditor):
        operation = reader.call("GET", f"/v1/operations/{listed['id']}")
        assert operation["state"] == "succeeded"
        assert [value for value in (PASSWORD, ENCODED) if value in json.dumps(operation)] == []


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("is_aggregated", "field", "is_conflict"),
    [(True, "rules", False), (False, "rules", True), (True, "aggregationRule", True)],
)
def test_the_rules_of_a_cluster_role_are_compared_unless_they_are_aggregated(
    start_gateway, apiserver, tenant, is_aggregated, field, is_conflict
):
    gateway, agent = start_gateway('unseen_changes = "reject"'), Run(tenant).api
    roles = "/apis/rbac.authorization.k8s.io/v1/clusterroles"
    role = {"metadata": {"name": tenant.name}}
    if is_aggregated:
        role["aggregationRule"] = {"clusterRoleSelectors": [{"matchLabels": {"team": "a"}}]}
    gateway.request(agent, "POST", f"/k8s{roles}", role, key="").raise_for_status()

    # This API server has no controllers, so the test makes the change under the controller's name.
    values = {
        "rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]}],
        "aggregationRule": {"clusterRoleSelectors": [{"matchLabels": {"team": "b"}}]},
    }
    apiserver.patch(
        f"{roles}/{tenant.name}?fieldManager=clusterrole-aggregation-controller",
        json={field: values[field]},
        headers={"Content-Type": "application/merge-patch+json"},
    ).raise_for_status()

    deletion = gateway.request(agent, "DELETE", f"/k8s{roles}/{tenant.name}", key="")
    assert deletion.status_code == (412 if is_conflict else 200), deletion.text
