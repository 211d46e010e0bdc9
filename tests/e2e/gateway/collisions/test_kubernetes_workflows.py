"""Sequences of kubectl and Helm commands among controllers, other runs and lost responses."""

import json
import re

import pytest

from harness.gateway import DROP

from ..presets.exec_support import approve, operations, pending_approval
from .actors import assert_stale
from .kubernetes_testbed import APPLY, GET, HELM, HOTFIX, KUBECTL, REVISION, SET_IMAGE, Namespace, deployment
from .runner import RIVAL, finish, succeeded

POD = {"metadata": {"name": "db-0"}, "spec": {"containers": [{"name": "db", "image": "images.test/db"}]}}


@pytest.fixture
def namespace(request):
    return Namespace(request)


@pytest.fixture
def web(namespace):
    """A namespace whose Deployment the agent has read."""
    namespace.deploy()
    namespace.agent.run(GET)
    return namespace


@pytest.fixture
def pods(namespace):
    """The path of the namespace's pods."""
    namespace.create(f"{namespace.core}/serviceaccounts", {"metadata": {"name": "default"}})
    return f"{namespace.core}/pods"


@pytest.mark.matrix
@pytest.mark.parametrize("options", ["", "--server-side"])
@pytest.mark.parametrize("applies", [3, pytest.param(100, marks=pytest.mark.long)])
def test_applies_among_status_updates_all_pass(web, options, applies):
    def update_then_forward(request):
        count = len(web.relay.requests)
        if request.path.startswith(web.path):
            web.patch(
                f"{web.path}/status",
                {"metadata": {"annotations": {REVISION: str(count)}}, "status": {"replicas": count}},
            )
        return web.forward(request)

    # kubectl's move to server-side apply is conditional, so status updates would fail it directly too.
    web.agent.run(f"{KUBECTL} apply {options} -f v1.yaml")
    web.relay.default = update_then_forward
    # kubectl applies one document at a time, as separate commands would.
    (web.agent.home / "all.json").write_text(
        "\n".join(json.dumps(deployment(f"r{n}")) for n in range(applies))
    )
    finished = web.agent.attempt(f"{KUBECTL} apply {options} -f all.json")
    assert len(succeeded(finished).splitlines()) == applies
    assert "ringfence" not in finished.stderr
    assert web.tag() == f"r{applies - 1}"
    assert web.writes_sent() >= applies and web.field("status.replicas") >= applies


@pytest.mark.matrix
@pytest.mark.parametrize(
    "command",
    [
        "scale deployment web --replicas=3",
        "scale deployment web --current-replicas=1 --replicas=3",
        """patch deployment web -p '{"spec": {"replicas": 3}}'""",
    ],
)
def test_scaling_passes_after_a_new_image_and_the_stale_apply_is_still_rejected(web, command):
    web.rival.run(HOTFIX)
    web.agent.run(f"{KUBECTL} {command}")
    rejection = assert_stale(web.agent.attempt(APPLY), RIVAL, "image")
    assert (web.tag(), web.field("spec.replicas"), web.writes_sent()) == ("hotfix", 3, 2)
    web.read_again(rejection)
    web.agent.run(APPLY)
    assert (web.tag(), web.field("spec.replicas")) == ("v1", 3)


@pytest.mark.matrix
def test_a_retry_without_a_whole_read_is_rejected_again(web):
    web.rival.run(HOTFIX)
    for before in ("true", "true", f"{KUBECTL} get deployment web", f"{GET} --subresource=scale"):
        assert_stale(web.agent.attempt(f"{before}; {APPLY}"), RIVAL)
    assert web.writes_sent() == 1


@pytest.mark.matrix
@pytest.mark.parametrize(
    "script",
    [
        f"{KUBECTL} rollout undo deployment/web",
        f"{KUBECTL} scale deployment web --replicas=3",
        f"{KUBECTL} delete -f v1.yaml; {KUBECTL} create deployment web --image=images.test/web:v2",
        f"{KUBECTL} replace --force -f v2.yaml",
        f"{KUBECTL} apply --server-side -f v2.yaml",
    ],
    ids=["undo", "scale", "create", "forced replace", "server-side apply"],
)
def test_a_run_overwrites_its_own_write_but_no_later_outside_change(web, script):
    # The first three get a response in protobuf, or one without the object.
    web.agent.run(f"{script}; {KUBECTL} replace -f edited.yaml")
    assert (web.tag(), web.field("spec.replicas")) == ("v1", 1)
    web.agent.run(f"{script} --force-conflicts" if "--server-side" in script else script)
    web.direct().run(HOTFIX)
    assert_stale(web.agent.attempt(APPLY), "outside ringfence")


@pytest.mark.matrix
def test_an_identical_write_after_a_change_a_rejection_and_a_read_is_sent(web):
    web.agent.run(f"{SET_IMAGE}:v2")
    web.direct().run(HOTFIX)
    assert_stale(web.agent.attempt(f"{GET}; {SET_IMAGE}:v2"), "Its later read does not count")
    web.agent.run(f"{GET}; {SET_IMAGE}:v2")
    assert web.tag() == "v2"


@pytest.mark.matrix
@pytest.mark.parametrize(
    "data",
    [{"large": "x" * 500_000}, {f"key-{number}": "x" for number in range(5000)}],
    ids=["compressed response", "many fields"],
)
def test_a_large_object_is_checked(namespace, data):
    namespace.create(f"{namespace.core}/configmaps", {"metadata": {"name": "large"}, "data": data})
    patch = f"""{KUBECTL} patch configmap large -p '{{"data": {{"mode": "%s"}}}}'"""
    namespace.agent.run(f"{KUBECTL} get configmap large -o yaml; {patch % 'a'}; {patch % 'b'}")
    namespace.direct().run(patch % "outside")
    namespace.read_again(assert_stale(namespace.agent.attempt(patch % "c"), "outside ringfence"))
    namespace.agent.run(patch % "c")


@pytest.mark.matrix
def test_an_outside_change_is_overwritten_with_a_warning_if_so_configured(namespace):
    namespace.unseen_changes = "warn"
    namespace.deploy()
    namespace.agent.run(GET)
    namespace.direct().run(HOTFIX)
    finished = namespace.agent.attempt(APPLY)
    succeeded(finished)
    assert re.search("ringfence: warning: .*outside ringfence", finished.stderr)
    namespace.rival.run(HOTFIX)
    assert_stale(namespace.agent.attempt(APPLY), RIVAL)


@pytest.mark.matrix
@pytest.mark.parametrize("change", ["image", "replicas"])
def test_an_approved_server_side_apply_depends_only_on_the_fields_that_it_alters(namespace, tenant, change):
    person = namespace.direct()
    person.run(f"{KUBECTL} apply --server-side -f v1.yaml")
    tenant.set_rules({"scope": "k8s/**", "approval": "per_operation"})
    waiting = namespace.agent.start(f"{KUBECTL} apply --server-side --force-conflicts -f v2.yaml")
    approval = pending_approval(tenant)
    person.run(HOTFIX if change == "image" else f"{KUBECTL} scale deployment web --replicas=7")
    approve(tenant, approval)
    if change == "image":
        assert_stale(finish(waiting), "outside ringfence")
        assert namespace.tag() == "hotfix"
    else:
        succeeded(finish(waiting))
        assert (namespace.tag(), namespace.field("spec.replicas")) == ("v2", 7)


@pytest.mark.matrix
@pytest.mark.parametrize("options", ["", "--server-side=false"])
def test_helm_in_one_run_works_as_directly(namespace, options):
    def release(actor):
        steps = []
        for command in (
            f"install demo ./chart {options}",
            f"upgrade demo ./chart --set tag=v2 {options}",
            f"rollback demo 1 {options}",
            "uninstall demo",
        ):
            finished = actor.attempt(f"{HELM} {command}")
            output = re.sub("LAST DEPLOYED: .*", "", succeeded(finished) + finished.stderr)
            records = namespace.api.get(f"{namespace.core}/secrets").json()["items"]
            steps.append(
                (namespace.tag(), output, [each["metadata"]["labels"]["status"] for each in records])
            )
            if namespace.tag():
                namespace.patch(f"{namespace.path}/status", {"status": {"replicas": len(steps)}})
        return steps

    direct = release(namespace.direct())
    assert [tag for tag, *_ in direct] == ["v1", "v2", "v1", None]
    assert release(namespace.agent) == direct


@pytest.mark.matrix
def test_runs_take_turns_with_a_helm_release(namespace):
    for number, actor in enumerate([namespace.agent, namespace.rival, namespace.direct()] * 2):
        upgrade = f"{HELM} upgrade --install demo ./chart --set tag=r{number} --history-max=2"
        if number in (3, 4):
            # The run has read the release before, so the gateway cannot tell which copy it writes from.
            assert_stale(actor.attempt(upgrade))
        finished = actor.attempt(upgrade)
        assert (finished.returncode, finished.stderr, namespace.tag()) == (0, "", f"r{number}")


@pytest.mark.matrix
@pytest.mark.parametrize("lost", ["response", "request"])
def test_a_delete_that_is_cut_off_removes_exactly_one_pod(namespace, pods, tenant, lost):
    created, deletes = [namespace.create(pods, POD)], []

    def recreate(request):
        if request.method != "DELETE":
            return namespace.forward(request)
        deletes.append(request)
        if lost == "request" and len(deletes) == 1:
            return DROP
        reply = namespace.forward(request)
        # A StatefulSet gives the name to a new pod.
        if reply.status == 200:
            created.append(namespace.create(pods, POD))
        return DROP if len(deletes) == 1 else reply

    namespace.relay.default = recreate
    finished = namespace.agent.attempt(f"{KUBECTL} delete pod db-0 --timeout=10s")
    assert len(created) == 2, finished.stderr
    assert namespace.api.get(f"{pods}/db-0").json() == created[1]
    assert "deleted" in succeeded(finished)
    assert [each["state"] for each in operations(tenant)] == ["succeeded"]


@pytest.mark.matrix
def test_a_pod_that_was_recreated_since_the_read_is_not_deleted(namespace, pods):
    namespace.create(pods, POD)
    namespace.agent.run(f"{KUBECTL} get pod db-0 -o yaml")
    namespace.api.delete(f"{pods}/db-0").raise_for_status()
    namespace.create(pods, POD)
    delete = f"{KUBECTL} delete pod db-0"
    namespace.read_again(assert_stale(namespace.agent.attempt(delete), "outside ringfence"))
    namespace.agent.run(delete)


@pytest.mark.matrix
def test_a_run_deletes_its_own_pod_after_the_scheduler_placed_it(namespace, pods):
    namespace.agent.run(f"{KUBECTL} run db-0 --image=images.test/db")
    namespace.create(f"{pods}/db-0/binding", {"metadata": {"name": "db-0"}, "target": {"name": "node-1"}})
    # Without a kubelet, the pod stays in its grace period until the second command.
    namespace.agent.run(f"{KUBECTL} delete pod db-0 --wait=false; {KUBECTL} delete pod db-0 --force")
    assert namespace.api.get(f"{pods}/db-0").status_code == 404


@pytest.mark.matrix
@pytest.mark.parametrize("has_rival", [False, True])
def test_a_drained_node_is_deleted_unless_a_person_has_changed_it(namespace, has_rival):
    namespace.add_node()
    namespace.agent.run("kubectl drain $NS")
    if has_rival:
        namespace.direct().run("kubectl taint node $NS keep=yes:NoSchedule")

    # This makes the controller the manager of all taints, including the person's.
    mirrored = {"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"}
    spec = {"taints": [*namespace.field("spec.taints"), mirrored], "podCIDR": "192.0.2.0/24"}
    namespace.patch(f"{namespace.path}?fieldManager=kube-controller-manager", {"spec": spec})

    delete = "kubectl delete node $NS"
    if has_rival:
        namespace.read_again(assert_stale(namespace.agent.attempt(delete), "spec.taints[keep:NoSchedule]"))
    namespace.agent.run(delete)
    assert namespace.field("metadata") is None
