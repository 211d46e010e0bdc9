"""The collision table's rows for kubectl and Helm."""

import json
from dataclasses import replace

import pytest

from harness import wait_until

from ..presets.exec_support import approve, pending_approval
from .actors import agent_attempts, agent_runs
from .kubernetes_testbed import APPLY, GET, HELM, HOTFIX, KUBECTL, SET_IMAGE, Namespace
from .rows import NOT_PROTECTED, REJECTED, SAFE, Case, Row, cases
from .runner import finish

TITLE = "Kubernetes"
INTRODUCTION = """
    kubectl and Helm change one Deployment or node on a real kube-apiserver. A manifest has no
    `resourceVersion` unless the row says so."""


def has_tag(tag):
    return lambda namespace: namespace.tag() == tag


def has(path, value):
    return lambda namespace: namespace.field(path) == value


def has_taint(key, value):
    taint = {"key": key, "value": value, "effect": "NoSchedule"}
    return lambda namespace: taint in namespace.field("spec.taints")


def is_reordered(namespace):
    return namespace.field("spec.template.spec.initContainers")[0]["name"] == "migrate"


def is_terminating(namespace):
    return namespace.api.get(namespace.core).json()["status"]["phase"] == "Terminating"


def begins(first, script):
    def prepare(namespace):
        namespace.deploy()
        namespace.agent.run(script)

    return {"first": first, "prepare": prepare}


def rival(meanwhile, script, survived):
    return {
        "meanwhile": meanwhile,
        "interfere": lambda namespace: namespace.rival.run(script),
        "survived": survived,
    }


def then(text, script, landed):
    return {"then": text, "write": agent_attempts(script), "landed": landed}


def replaces_after_merging(manifest):
    """The same manifest would stay rejected."""
    return agent_attempts(f"sed s/web:v1/web:hotfix/ {manifest} | {KUBECTL} replace -f -")


def taint(key, value):
    """Return the command that sets a taint, and the check for it."""
    return f"kubectl taint node $NS {key}={value}:NoSchedule --overwrite", has_taint(key, value)


def read_node(namespace):
    namespace.add_node()
    namespace.agent.run("kubectl get node $NS -o yaml")


def read_init_containers(namespace):
    namespace.create(f"{namespace.apps}/deployments", json.loads(namespace.files["ordered.yaml"]))
    namespace.agent.run(GET)


def open_editor(namespace):
    namespace.deploy()
    editor = namespace.agent.home / "editor"
    editor.write_text("""
        touch opened
        until [ -e saved ]; do sleep 0.02; done
        sed -i 's,image: .*,image: images.test/web:v2,' "$1"
        """)
    namespace.waiting = namespace.agent.start(EDIT)
    wait_until("the editor is open", editor.with_name("opened").exists)


def save(namespace):
    (namespace.agent.home / "saved").touch()
    return finish(namespace.waiting)


def approved(first, script, action, landed):
    """Return the row of a command that needs approval. Directly, the command runs after the wait."""

    def request(namespace):
        namespace.waiting = namespace.agent.start(script)
        pending_approval(namespace.tenant)

    def prepare(namespace):
        namespace.deploy()
        if not namespace.case.is_direct:
            rule = {"scope": "k8s/**", "actions": [action], "approval": "per_operation"}
            namespace.capture.add_command(f"rules '{json.dumps(rule)}'")
            namespace.tenant.set_rules(rule)
            request(namespace)

    def write(namespace):
        if namespace.case.is_direct:
            return namespace.agent.attempt(script)
        namespace.capture.add_command("approve-pending")
        approve(namespace.tenant, pending_approval(namespace.tenant))
        return finish(namespace.waiting)

    def redo(namespace):
        request(namespace)
        return write(namespace)

    # The rule does not hold a `replace`.
    hotfix = rival("Changes the image", f"{KUBECTL} replace -f hotfix.yaml", has_tag("hotfix"))
    steps = {"prepare": prepare, "write": write, "redo": redo, "landed": landed}
    return Row(f"Waits for approval of {first}", then="Is approved", **hotfix, **steps)


EDIT = f"KUBE_EDITOR='sh editor' {KUBECTL} edit deployment web"
DELETE = f"{KUBECTL} delete deployment web"
FORCE_CONFLICTS = f"{APPLY} --server-side --force-conflicts"
INSTALL, UPGRADE = f"{HELM} install demo ./chart", f"{HELM} upgrade demo ./chart"
IMAGE_PATCH = [
    {"op": "replace", "path": "/spec/template/spec/containers/0/image", "value": "images.test/web:hotfix"}
]
PATCH = f"{KUBECTL} patch deployment web"
PATCH_IMAGE = f"{PATCH} --type=json -p '{json.dumps(IMAGE_PATCH)}'"
IS_EDITED, IS_GONE = has("spec.minReadySeconds", 5), has_tag(None)

READS = begins("`kubectl get -o yaml`", f"{GET} >read.yaml")
APPLIES = begins("`kubectl apply`", f"{KUBECTL} apply -f v2.yaml")
FINDS_NOTHING = {"first": "Finds no object", "prepare": agent_runs(f"{GET} --ignore-not-found")}
INSTALLS = {"first": "`helm install`", "prepare": agent_runs(INSTALL)}
READS_ORDER = {"first": "`kubectl get -o yaml`", "prepare": read_init_containers}
READS_NODE = {"first": "`kubectl get node -o yaml`", "prepare": read_node}

CHANGES_IMAGE = rival("Changes the image", HOTFIX, has_tag("hotfix"))
SCALES = rival("Scales it", f"{KUBECTL} scale deployment web --replicas=7", has("spec.replicas", 7))
LABELS = rival("Sets a label", f"{KUBECTL} label deployment web team=b", has("metadata.labels.team", "b"))
CREATES = rival("Creates it", f"{KUBECTL} apply -f hotfix.yaml", has_tag("hotfix"))
DELETES = rival("Deletes it", DELETE, IS_GONE)
UPGRADES = rival("`helm upgrade`", f"{UPGRADE} --set tag=hotfix", has_tag("hotfix"))
REORDERS = rival("Reorders `initContainers`", f"{KUBECTL} replace -f reordered.yaml", is_reordered)
TAINTS = rival("Sets a taint", *taint("team", "b"))

THEN_APPLY = then("`kubectl apply`", APPLY, IS_EDITED)
THEN_DELETE = then("`kubectl delete`", DELETE, IS_GONE)
THEN_SCALE = then("`kubectl scale`", f"{KUBECTL} scale deployment web --replicas=3", has("spec.replicas", 3))
THEN_SET_IMAGE = then("`kubectl set image`", f"{SET_IMAGE}:v2", has_tag("v2"))
THEN_PATCH = then(
    "`kubectl patch` of the replicas",
    f"""{PATCH} -p '{{"spec": {{"replicas": 3}}}}'""",
    has("spec.replicas", 3),
)

ALWAYS_SAFE = {"direct": SAFE, "run": SAFE, "outside": SAFE}
UNPROTECTED = {"run": NOT_PROTECTED, "outside": NOT_PROTECTED}
ONLY_RUNS = {
    "outside": NOT_PROTECTED,
    "note": "After a table or a list, the gateway finds only the changes of other runs. "
    "Read the one object with `-o yaml` or `describe`.",
}
EDITS = Row(
    "Opens `kubectl edit`",
    **CHANGES_IMAGE,
    then="Saves another image",
    prepare=open_editor,
    write=save,
    landed=has_tag("v2"),
    redo=agent_attempts(EDIT),
)

ROWS = [
    Row(**READS, **CHANGES_IMAGE, **THEN_APPLY, in_ci=[Case.RUN]),
    Row(**READS, **SCALES, **then("`kubectl apply` without `replicas`", APPLY, IS_EDITED), **ALWAYS_SAFE),
    Row(**READS, **DELETES, **THEN_APPLY),
    Row(**FINDS_NOTHING, **CREATES, **THEN_APPLY),
    Row(**begins("`kubectl describe`", f"{KUBECTL} describe deployment web"), **CHANGES_IMAGE, **THEN_APPLY),
    Row(
        **begins("`kubectl diff`", f"{KUBECTL} diff -f edited.yaml || [ $? = 1 ]"),
        **CHANGES_IMAGE,
        **THEN_APPLY,
    ),
    Row(**APPLIES, **rival("`kubectl set image`", HOTFIX, has_tag("hotfix")), **THEN_APPLY),
    Row(**APPLIES, **rival("`kubectl patch` of the image", PATCH_IMAGE, has_tag("hotfix")), **THEN_APPLY),
    Row(
        **APPLIES,
        **rival(
            "`kubectl patch` of the replicas",
            f"""{PATCH} -p '{{"spec": {{"replicas": 7}}}}'""",
            has("spec.replicas", 7),
        ),
        **then("`kubectl apply` without `replicas`", APPLY, IS_EDITED),
        **ALWAYS_SAFE,
    ),
    Row(
        **APPLIES,
        **rival("`kubectl apply`", f"{KUBECTL} apply -f hotfix.yaml", has_tag("hotfix")),
        **THEN_APPLY,
        run=NOT_PROTECTED,
        note="Runs may overwrite each other if none of them has read or listed the object, as with a "
        "heartbeat. Run `kubectl get -o yaml` first.",
    ),
    Row(
        **begins("`kubectl get` as a table", f"{KUBECTL} get deployment web"),
        **CHANGES_IMAGE,
        **THEN_APPLY,
        **ONLY_RUNS,
    ),
    Row(
        **begins("Lists the Deployments", f"{KUBECTL} get deployments -o yaml"),
        **CHANGES_IMAGE,
        **THEN_APPLY,
        **ONLY_RUNS,
    ),
    Row(
        **begins("Reads nothing", "true"),
        **CHANGES_IMAGE,
        **THEN_APPLY,
        **UNPROTECTED,
        note="The change came before the run's first request for the object, so there is nothing to compare.",
    ),
    Row(
        **READS,
        **CHANGES_IMAGE,
        **then("Reads again, and applies the old manifest", f"{GET}; {APPLY}", IS_EDITED),
    ),
    Row(
        **READS,
        **CHANGES_IMAGE,
        **then("`kubectl apply --server-side`", f"{APPLY} --server-side", IS_EDITED),
        redo=agent_attempts(FORCE_CONFLICTS),
        direct=REJECTED,
    ),
    Row(
        **READS,
        **CHANGES_IMAGE,
        **then("`kubectl apply --server-side --force-conflicts`", FORCE_CONFLICTS, IS_EDITED),
    ),
    Row(
        **READS,
        **CHANGES_IMAGE,
        **then("`kubectl replace`", f"{KUBECTL} replace -f edited.yaml", IS_EDITED),
        redo=replaces_after_merging("edited.yaml"),
    ),
    Row(
        **READS,
        **CHANGES_IMAGE,
        **then(
            "`kubectl replace` with the `resourceVersion`",
            f"sed s/web:v1/web:v2/ read.yaml | {KUBECTL} replace -f -",
            has_tag("v2"),
        ),
        redo=agent_attempts(f"{KUBECTL} replace -f v2.yaml"),
        direct=REJECTED,
    ),
    Row(
        **READS,
        **CHANGES_IMAGE,
        **then("`kubectl replace --force`", f"{KUBECTL} replace --force -f edited.yaml", IS_EDITED),
    ),
    Row(
        **READS_ORDER,
        **REORDERS,
        **then("`kubectl replace`", f"{KUBECTL} replace -f ordered-edited.yaml", IS_EDITED),
        redo=replaces_after_merging("ordered-edited.yaml"),
    ),
    Row(**READS_ORDER, **REORDERS, **THEN_SET_IMAGE, **ALWAYS_SAFE),
    EDITS,
    replace(EDITS, **SCALES, **ALWAYS_SAFE),
    Row(**READS, **SCALES, **THEN_PATCH),
    Row(**READS, **CHANGES_IMAGE, **THEN_PATCH, **ALWAYS_SAFE),
    Row(**READS, **SCALES, **THEN_SCALE),
    Row(**READS, **CHANGES_IMAGE, **THEN_SCALE, **ALWAYS_SAFE),
    Row(**READS, **CHANGES_IMAGE, **THEN_SET_IMAGE),
    Row(**READS, **SCALES, **THEN_SET_IMAGE, **ALWAYS_SAFE),
    Row(
        **READS,
        **CHANGES_IMAGE,
        **then(
            "`kubectl set env`",
            f"{KUBECTL} set env deployment/web MODE=fast",
            lambda namespace: "env" in namespace.field("spec.template.spec.containers")[0],
        ),
        **ALWAYS_SAFE,
    ),
    Row(
        **READS,
        **LABELS,
        **then(
            "`kubectl label --overwrite` of that label",
            f"{KUBECTL} label --overwrite deployment web team=a",
            has("metadata.labels.team", "a"),
        ),
    ),
    Row(
        **READS,
        **LABELS,
        **then(
            "`kubectl label` of another label",
            f"{KUBECTL} label deployment web tier=a",
            has("metadata.labels.tier", "a"),
        ),
        **ALWAYS_SAFE,
    ),
    Row(
        **READS,
        **CHANGES_IMAGE,
        **then(
            "`kubectl rollout restart`",
            f"{KUBECTL} rollout restart deployment/web",
            lambda namespace: bool(namespace.field("spec.template.metadata.annotations")),
        ),
        **ALWAYS_SAFE,
    ),
    Row(
        **READS,
        **CHANGES_IMAGE,
        **then("`kubectl rollout undo`", f"{KUBECTL} rollout undo deployment/web", has_tag("v0")),
    ),
    Row(
        **FINDS_NOTHING,
        **CREATES,
        **then("`kubectl create`", f"{KUBECTL} create -f edited.yaml", IS_EDITED),
        redo=agent_attempts(APPLY),
        direct=REJECTED,
    ),
    Row(**READS, **CHANGES_IMAGE, **THEN_DELETE),
    Row(
        **READS,
        **DELETES,
        **then("`kubectl delete --ignore-not-found`", f"{DELETE} --ignore-not-found", IS_GONE),
        **ALWAYS_SAFE,
    ),
    Row(
        **begins("Lists the Deployments", f"{KUBECTL} get deployments"),
        **CHANGES_IMAGE,
        **then("`kubectl delete --all`", f"{KUBECTL} delete deployments --all", IS_GONE),
        **ONLY_RUNS,
    ),
    Row(
        **READS,
        **rival("Changes the image", HOTFIX, lambda namespace: not is_terminating(namespace)),
        **then("`kubectl delete namespace`", "kubectl delete namespace $NS --wait=false", is_terminating),
        **UNPROTECTED,
        note="The gateway checks the namespace itself, and not the objects in it.",
    ),
    Row(**READS_NODE, **TAINTS, **then("`kubectl taint --overwrite` of that taint", *taint("team", "a"))),
    Row(
        **READS_NODE, **TAINTS, **then("`kubectl taint` with another key", *taint("tier", "a")), **ALWAYS_SAFE
    ),
    approved("`kubectl apply`", f"{KUBECTL} apply -f v2.yaml", "patch", has_tag("v2")),
    approved("`kubectl delete`", DELETE, "delete", IS_GONE),
    Row(
        "`helm list`",
        prepare=agent_runs(f"{HELM} list"),
        **rival("`helm install`", f"{INSTALL} --set tag=hotfix", has_tag("hotfix")),
        **then("`helm install`", INSTALL, has_tag("v1")),
        direct=REJECTED,
    ),
    Row(
        **INSTALLS,
        **UPGRADES,
        **then("`helm upgrade`", f"{UPGRADE} --set tag=v2", has_tag("v2")),
    ),
    Row(
        **INSTALLS,
        **UPGRADES,
        **then("`helm rollback`", f"{HELM} rollback demo 1", has_tag("v1")),
    ),
    Row(
        **INSTALLS,
        # Helm has read the object, so another run must too.
        **rival("Changes the image", f"{GET}; {HOTFIX}", has_tag("hotfix")),
        **then("`helm uninstall`", f"{HELM} uninstall demo", IS_GONE),
    ),
]


@pytest.mark.parametrize(("row", "case"), cases(ROWS))
def test_collision(row, case, request, capture, check_recorded):
    namespace = Namespace(request, case)
    namespace.capture = capture
    check_recorded(row, case, namespace)
