"""The chart loses no data if a tool applies `helm template` and prunes whatever left the manifests."""

import re

import pytest

from harness import holds_for, wait_until

from .application import ArgoCd, ArgoCdByLabel, Flux
from .chart import CHART, documented_values, helm, variants
from .shell import NAMESPACE, NEEDS_ROOT

RESTORE = {"restore": {"file": "monday.backup"}}
JOB = ("Job", "ringfence-restore")
RESTORED, BACKUPS = "data-ringfence-0", "ringfence-backups"


@pytest.fixture(params=[ArgoCd, Flux])
def application(request, control_plane, namespace):
    return request.param(control_plane, namespace)


def claims(application):
    live = application.live().items()
    return {name: item["metadata"]["uid"] for (kind, name), item in live if kind == "PersistentVolumeClaim"}


def example_values():
    return documented_values("argocd")["spec"]["source"]["helm"]["valuesObject"]


@pytest.mark.long
def test_claims_survive_pruning_and_the_deletion_of_the_application(application):
    application.sync(RESTORE)
    before = claims(application)
    assert before.keys() == {RESTORED, BACKUPS}

    application.sync({})
    assert JOB not in application.live()
    assert before.items() <= claims(application).items()

    application.sync({"backup": {"enabled": False}})
    assert ("CronJob", "ringfence-backup") not in application.live()
    assert before.items() <= claims(application).items()

    application.delete()
    assert ("StatefulSet", "ringfence") not in application.live()
    assert before.items() <= claims(application).items()


@pytest.mark.long
def test_example_keeps_the_claims_of_the_stateful_set(control_plane, namespace):
    application = ArgoCdByLabel(control_plane, namespace)
    application.sync(example_values())
    wait_until("each node has a claim", lambda: len(claims(application)) == 4)
    before = claims(application)
    application.sync(example_values())
    assert application.extraneous() == []
    application.delete()
    assert claims(application) == before


@pytest.mark.long
def test_pending_backup_claim_does_not_keep_the_application_progressing(control_plane, namespace):
    application = ArgoCd(control_plane, namespace)
    application.sync({})
    assert application.live()["PersistentVolumeClaim", BACKUPS]["status"]["phase"] == "Pending"
    assert application.progressing_claims() == []


@pytest.mark.long
def test_restore_job_is_recreated_only_if_its_pod_changes(application):
    def job_after(values):
        application.sync(values)
        return application.live()[JOB]["metadata"]["uid"]

    first = job_after(RESTORE)
    assert job_after(RESTORE) == first
    other = {"restore": {"file": "sunday.backup"}}
    assert len({first, job_after(other), job_after(other | {"image": {"tag": "9.9.9"}})}) == 3


@pytest.mark.matrix
def test_output_depends_only_on_the_values():
    for values in variants().values():
        first = helm("template", "ringfence", values=values).stdout
        assert first and first == helm("template", "ringfence", "--is-upgrade", values=values).stdout
    for file in (CHART / "templates").iterdir():
        assert not re.search(r"\blookup\b|\.Release\.(Is|Revision)|\.Capabilities", file.read_text()), file


def stop_nodes_and_delete_claims(operator, application, values):
    application.sync(values | {"restore": {"stopNodes": True}})
    assert application.live()["CronJob", "ringfence-backup"]["spec"]["suspend"]
    operator.run("kubectl wait --for=delete --timeout=2m pod --selector app.kubernetes.io/component=node")
    operator.follow("Restore", lambda script: re.search(r"kubectl delete pvc.*", script)[0])


def assert_nodes_wait(operator):
    def nodes():
        return [
            pod for name, pod in list(operator.kubelet.pods.items()) if re.fullmatch(r"ringfence-\d", name)
        ]

    wait_until("three nodes run", lambda: sum(pod.started for pod in nodes()) == 3)
    holds_for("no node is ready", lambda: not any(pod.ready for pod in nodes()), 5)
    assert all("not in a cluster yet" in pod.process.stderr for pod in nodes())


@pytest.mark.long
@NEEDS_ROOT
def test_restore_by_commits(operator):
    application, values = ArgoCd(operator.plane, NAMESPACE), example_values()
    operator.create_keys()
    application.sync(values)
    operator.wait_for_members([1, 2, 3])
    before = operator.cluster()
    backup = re.search(r"ringfence-[^/\s]+\.backup", operator.follow("Back up"))[0]

    stop_nodes_and_delete_claims(operator, application, values)
    application.sync(values | {"restore": {"stopNodes": True, "file": "missing.backup"}})
    application.run("wait", "--for=condition=failed", "--timeout=1m", "job/ringfence-restore")
    application.sync(values | {"restore": {"stopNodes": True, "file": backup, "attempt": 2}})
    application.run("wait", "--for=condition=complete", "--timeout=1m", "job/ringfence-restore-2")
    # A changed pod runs the Job again, which must leave the restored data alone.
    again = {"restore": {"file": backup, "attempt": 2}, "backup": {"podLabels": {"changed": "yes"}}}
    application.sync(values | again)
    application.run("wait", "--for=condition=failed", "--timeout=1m", "job/ringfence-restore-2")
    log = operator.kubelet.directory / "ringfence-restore-2/container.log"
    assert "already belongs to a node" in log.read_text()

    application.sync(values)
    wait_until(
        "the failed pod is gone", lambda: not any("restore" in name for name in list(operator.kubelet.pods))
    )
    operator.follow(
        "Restore",
        lambda script: re.sub(r"(?m)^(helm|kubectl delete|.* job/).*", "", script).replace("add 4", "add 3"),
    )
    operator.wait_for_members([1, 2, 3])
    after = operator.cluster()
    assert after["cluster"] == before["cluster"] and after["incarnation"] != before["incarnation"]
    assert application.extraneous() == []


@pytest.mark.long
@NEEDS_ROOT
def test_empty_nodes_form_no_cluster_after_a_failed_restore(operator):
    application = ArgoCd(operator.plane, NAMESPACE)
    operator.create_keys()
    application.sync(RESTORE)
    application.run("wait", "--for=condition=failed", "--timeout=1m", "job/ringfence-restore")
    application.sync({})
    assert_nodes_wait(operator)

    operator.run(
        """kubectl delete configmap ringfence-restored
        kubectl delete pod --selector app.kubernetes.io/component=node"""
    )
    operator.wait_for_members([1, 2, 3])
