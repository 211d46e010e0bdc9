"""kubectl and Helm against kube-apiserver."""

import base64
import json

import pytest

from harness import wait_until
from harness.selection import first_in_ci

from ..presets.exec_support import approve, output
from ..presets.test_kubernetes import ENCODED, JSON_PATCH, MERGE_PATCH, PASSWORD
from ..presets.test_kubernetes import ca_file as ca_file
from ..presets.test_kubernetes import home as home
from ..presets.test_kubernetes import make_namespace as make_namespace
from ..presets.test_kubernetes import namespace as namespace
from ..presets.test_kubernetes import start as start
from ..presets.test_kubernetes import start_gateway as start_gateway
from .support import DENIED, VOIDED, allow, approved, assert_fails, held, install_starter_policy, view

CLAIM, POD, WEB = "persistentvolumeclaims/data", "pods/web", "deployments.apps/web"
SETTINGS, SECRET = "configmaps/settings", "secrets/database"
OLD_PASSWORD = "Kp47-earlier-password"
LABELS = {"app": "web"}
POD_SPEC = {"containers": [{"name": "web", "image": "images.test/old"}]}
WORKLOAD = {
    "selector": {"matchLabels": LABELS},
    "template": {"metadata": {"labels": LABELS}, "spec": POD_SPEC},
}
OBJECTS = {
    "serviceaccounts/default": {},
    "statefulsets.apps/db": {"spec": WORKLOAD},
    CLAIM: {"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}},
    POD: {"spec": POD_SPEC},
    WEB: {"spec": WORKLOAD},
    SETTINGS: {"data": {"mode": "first"}},
    SECRET: {"stringData": {"password": OLD_PASSWORD}},
}
K, CORE = "kubectl -n $NS", "/api/v1/namespaces/$NS"
DELETE = f"{K} delete --wait=false"
EVICTION = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "web"}})
ADMIN = f"{K} create rolebinding boss --clusterrole=admin --user=agent"
MANIFEST = f"{ADMIN} --dry-run=client -o json"
BINDING = "rolebindings.rbac.authorization.k8s.io/boss"
BINDING_PATH = "/apis/rbac.authorization.k8s.io/v1/namespaces/$NS/rolebindings/boss"
EDITS = "patch update"
# Each command changes an object as these actions would.
COMMANDS = {
    "namespace": (CLAIM, "delete", f"{DELETE} ns $NS"),
    "by name": (CLAIM, "delete", f"{DELETE} pvc data"),
    "all": (CLAIM, "delete", f"{DELETE} pvc --all"),
    "collection": (CLAIM, "delete", f"kubectl delete --raw {CORE}/persistentvolumeclaims"),
    "stateful set": (CLAIM, "delete", f"{DELETE} statefulset db"),
    "prune": (
        CLAIM,
        "delete",
        f"{K} apply -f first.yaml --prune --all --prune-allowlist=core/v1/PersistentVolumeClaim",
    ),
    "replace force": (SETTINGS, "delete", f"{K} replace --force -f second.yaml"),
    "eviction": (POD, "delete", f"echo '{EVICTION}' | kubectl create --raw {CORE}/pods/web/eviction -f -"),
    "owner": (POD, "delete", f"{DELETE} deployment web"),
    "debug": (POD, EDITS, f"{K} debug web --image=images.test/debug --profile=general"),
    "scale": (WEB, EDITS, f"{K} scale deployment web --replicas=0"),
    "scale if": (WEB, EDITS, f"{K} scale deployment web --current-replicas=1 --replicas=0"),
    "set image": (WEB, EDITS, f"{K} set image deployment/web web=images.test/new"),
    "restart": (WEB, EDITS, f"{K} rollout restart deployment web"),
    "label": (WEB, EDITS, f"{K} label deployment web tier=front"),
    "edit": (WEB, EDITS, f"KUBE_EDITOR='sed -i s,test/old,test/new,' {K} edit deployment web"),
    "apply": (WEB, EDITS, f"{K} apply -f web.yaml"),
    "replace": (WEB, EDITS, f"{K} replace -f web.yaml"),
    "create": (BINDING, "create", ADMIN),
    "create by apply": (BINDING, "create", f"{MANIFEST} | {K} apply --server-side -f -"),
    "create by PUT": (BINDING, "create", f"{MANIFEST} | kubectl replace --raw {BINDING_PATH} -f -"),
}
GATED = {"scope": "k8s/**", "approval": "per_operation"}
INSTALL, UPGRADE = "helm -n $NS install demo ./chart", "helm -n $NS upgrade demo ./chart --set mode=second"


@pytest.fixture
def gateway(start_gateway):
    """Otherwise the check for lost updates would reject a changed object before its approval is compared."""
    return start_gateway('unseen_changes = "warn"')


@pytest.fixture
def path(namespace):
    def path(resource):
        kind, _, name = resource.partition("/")
        plural, _, group = kind.partition(".")
        root = f"/apis/{group}" if group else "/api"
        return f"{root}/v1/namespaces/{namespace}/{plural}/{name}".rstrip("/")

    return path


@pytest.fixture
def objects(apiserver, path):
    """Create the objects as `kubectl apply` would, with a copy in an annotation."""
    for resource, body in OBJECTS.items():
        kind, name = resource.split("/")
        applied = {"kubectl.kubernetes.io/last-applied-configuration": json.dumps(body)}
        metadata = {"name": name, "annotations": applied}
        apiserver.post(path(kind), json={"metadata": metadata, **body}).raise_for_status()


@pytest.fixture
def patch(apiserver, path):
    headers = {"content-type": "application/merge-patch+json"}
    return lambda resource, body: apiserver.patch(
        path(resource), json=body, headers=headers
    ).raise_for_status()


@pytest.mark.matrix
@pytest.mark.parametrize("name", COMMANDS)
def test_a_rule_holds_every_command_that_changes_its_object(start, tenant, apiserver, path, objects, name):
    resource, actions, command = COMMANDS[name]
    rule = {"scope": f"k8s/*/{resource}", "actions": actions.split(), "deny": True}
    before = apiserver.get(path(resource)).json()
    tenant.set_rules(rule)
    assert_fails(start(command), DENIED)
    assert apiserver.get(path(resource)).json() == before
    tenant.set_rules(rule | {"scope": f"k8s/other/{resource}"})
    output(start(command))


@pytest.mark.matrix
def test_work_beside_a_protected_object_passes(start, tenant, objects):
    tenant.set_rules(
        {"scope": f"k8s/*/{CLAIM}", "deny": True}, {"scope": "k8s/**", "actions": ["create"], "deny": True}
    )
    commands = [
        f"{K} label ns $NS team=a",
        f"{K} apply --server-side --force-conflicts -f second.yaml",
        f"{DELETE} ns $NS --dry-run=server",
        f"kubectl delete --raw {CORE}/configmaps",
    ]
    output(start("; ".join(commands)))


@pytest.mark.matrix
def test_only_a_rule_for_volumes_holds_the_deletion_of_an_exempt_claim(start, tenant, namespace, objects):
    exempt = {"scope": f"k8s/{namespace}/**", "approval": "none"}
    tenant.set_rules(exempt, {"scope": "k8s/_cluster/persistentvolumes/**", "deny": True})
    assert_fails(start(f"{DELETE} pvc data"), DENIED)
    tenant.set_rules(exempt, {"scope": "k8s/_cluster/**", "deny": True}, {"scope": "k8s/**", "deny": True})
    output(start(f"{DELETE} pvc data; {DELETE} ns $NS"))


@pytest.mark.matrix
def test_an_earlier_rule_also_exempts_the_dependents(start, tenant, namespace, objects):
    exempt = {"scope": f"k8s/{namespace}/**", "approval": "none"}
    tenant.set_rules(exempt, {"scope": "k8s/*/pods/**", "deny": True})
    output(start(f"{DELETE} pod web; {DELETE} deployment web"))


@pytest.mark.matrix
def test_a_rule_on_an_object_holds_the_deletion_of_its_definition(start, tenant, apiserver, namespace):
    group, definitions = (
        f"{namespace}.example.test",
        "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
    )
    version = {
        "name": "v1",
        "served": True,
        "storage": True,
        "schema": {"openAPIV3Schema": {"type": "object"}},
    }
    for kind in ("database", "cache"):
        names = {"plural": f"{kind}s", "kind": kind.title()}
        spec = {"group": group, "scope": "Namespaced", "names": names, "versions": [version]}
        body = {"metadata": {"name": f"{kind}s.{group}"}, "spec": spec}
        apiserver.post(definitions, json=body).raise_for_status()
    tenant.set_rules({"scope": f"k8s/{namespace}/databases.{group}/main", "when": ["delete"], "deny": True})
    assert_fails(start(f"{DELETE} crd databases.{group}"), DENIED)
    assert_fails(start(f"kubectl delete --raw {definitions}"), DENIED)
    output(start(f"{DELETE} crd caches.{group}"))
    other = f"{definitions}/caches.{group}"
    wait_until("the other definition is gone", lambda: apiserver.get(other).status_code == 404)
    protected = f"{definitions}/databases.{group}"
    assert "deletionTimestamp" not in apiserver.get(protected).raise_for_status().json()["metadata"]


@pytest.mark.matrix
def test_one_decision_carries_a_helm_upgrade(start, tenant, apiserver, path):
    output(start(INSTALL))
    tenant.set_rules({"scope": "k8s/**", "approval": "per_run"})
    upgrade = start(UPGRADE)
    allow(tenant, held(tenant, upgrade), 20)
    assert "REVISION: 2" in output(upgrade)
    assert apiserver.get(path(SETTINGS)).json()["data"] == {"mode": "second"}


@pytest.mark.matrix
def test_a_protobuf_request_shows_its_object(start, tenant, namespace):
    tenant.set_rules(GATED)
    process = start(f"{ADMIN} -v=8")
    shown = view(approved(tenant, process))
    assert "Content-Type: application/vnd.kubernetes.protobuf" in process.stderr
    assert shown["summary"] == f"Create k8s/{namespace}/{BINDING}"
    assert {'+roleRef.name: "admin"', '+subjects[agent].kind: "User"'} <= set(shown["diff"])
    assert not shown.get("warnings")


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("command", "field", "old", "new"),
    [
        ("apply -f second.yaml", "data.mode", "first", "second"),
        ("replace -f second.yaml", "data.mode", "first", "second"),
        ("scale deployment web --replicas=3", "spec.replicas", 1, 3),
        ("set image pod/web web=new", "spec.containers[web].image", "images.test/old", "new"),
    ],
)
def test_a_diff_has_only_the_altered_field(start, tenant, objects, command, field, old, new):
    tenant.set_rules(GATED)
    diff = view(approved(tenant, start(f"{K} {command}")))["diff"]
    assert diff == [f"-{field}: {json.dumps(old)}", f"+{field}: {json.dumps(new)}"]


@pytest.mark.parametrize(
    "command",
    first_in_ci(
        f"patch secret database -p '{json.dumps(MERGE_PATCH)}'",
        f"patch secret database --type=json -p '{json.dumps(JSON_PATCH)}'",
        "apply -f secret.yaml",
        "replace -f secret.yaml",
        "delete secret database",
        f"create secret generic new --from-literal=password={PASSWORD}",
    ),
    ids=["patch", "JSON patch", "apply", "replace", "delete", "create"],
)
def test_a_secret_is_hidden_on_both_sides(start, tenant, objects, command):
    tenant.set_rules(GATED)
    approval = approved(tenant, start(f"{K} {command}"))
    assert "data.password: (hidden)" in [line[1:] for line in view(approval)["diff"]]
    secrets = (PASSWORD, ENCODED, OLD_PASSWORD, base64.b64encode(OLD_PASSWORD.encode()).decode())
    assert [secret for secret in secrets if secret in json.dumps(approval)] == []


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("command", "resource", "change"),
    [
        ("""patch deployment web -p '{"spec": {"replicas": 3}}'""", WEB, {"spec": {"replicas": 7}}),
        ("scale deployment web --replicas=3", WEB, {"spec": {"replicas": 7}}),
        ("scale deployment web --replicas=1", WEB, {"spec": {"replicas": 7}}),
        ("label deployment web tier=front", WEB, {"metadata": {"labels": {"tier": "back"}}}),
        ("apply --server-side --force-conflicts -f second.yaml", SETTINGS, {"data": {"mode": "third"}}),
        ("apply --server-side --force-conflicts -f secret.yaml", SECRET, {"stringData": {"password": "x"}}),
        ("delete configmap settings", SETTINGS, {"data": {"more": "x"}}),
    ],
    ids=["patch", "scale", "no change", "new field", "apply", "hidden field", "delete"],
)
def test_a_change_of_an_altered_field_voids_the_approval(
    start, tenant, apiserver, path, objects, patch, command, resource, change
):
    tenant.set_rules(GATED)
    process = start(f"{K} {command}")
    approval = held(tenant, process)
    changed = patch(resource, change).json()
    approve(tenant, approval)
    assert_fails(process, VOIDED)
    assert apiserver.get(path(resource)).json() == changed


@pytest.mark.matrix
@pytest.mark.parametrize("name", ["set image", "scale", "apply", "owner"])
def test_a_controller_or_another_field_does_not_void_the_approval(start, tenant, objects, patch, name):
    tenant.set_rules(GATED)
    process = start(COMMANDS[name][2])
    approval = held(tenant, process)
    patch(f"{WEB}/status", {"status": {"replicas": 1}})
    patch(WEB, {"metadata": {"annotations": {"deployment.kubernetes.io/revision": "2"}}})
    # A deletion alters every field.
    if name != "owner":
        patch(WEB, {"spec": {"minReadySeconds": 5}})
    approve(tenant, approval)
    output(process)


@pytest.mark.matrix
def test_the_starter_policy_lets_ordinary_work_flow(start, tenant, tmp_path):
    install_starter_policy(tenant, "kubernetes", tmp_path)
    rollback = "helm -n $NS rollback demo --history-max 2"
    output(start(f"{INSTALL}; {UPGRADE}; {rollback}; {COMMANDS['scale'][2]}; {DELETE} deployment web"))


@pytest.mark.parametrize("name", first_in_ci("namespace", "by name", "stateful set", "collection"))
def test_the_starter_policy_holds_destructive_work(start, tenant, tmp_path, objects, name):
    install_starter_policy(tenant, "kubernetes", tmp_path)
    assert approved(tenant, start(COMMANDS[name][2]))["action"] == "delete"


@pytest.mark.matrix
def test_a_collection_exceeds_a_budget_and_an_eviction_counts_once(start, tenant, objects):
    tenant.set_rules({"scope": "k8s/**", "when": ["delete"], "approval_after": 2})
    process = start(f"{COMMANDS['eviction'][2]}; {DELETE} deployment web; {DELETE} secret database")
    assert approved(tenant, process)["resource"].endswith(SECRET)
    assert not view(approved(tenant, start(COMMANDS["collection"][2]))).get("allowance")
