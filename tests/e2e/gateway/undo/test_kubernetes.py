"""An undo restores only the fields that the run altered, and deletes nothing that holds data."""

import base64
import json

import pytest

from ..collisions.kubernetes_testbed import deployment
from ..faults.injector import Fault
from ..presets.exec_support import output
from ..real.apiserver import ENV
from .behaviours import EveryStore
from .stores import COPY_LIMIT_BYTES, MERGE_PATCH, ConfigMaps, is_change

STRATEGIC_PATCH = {"Content-Type": "application/strategic-merge-patch+json"}
CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}


@pytest.fixture
def store(cleanup, apiserver, tenant):
    return ConfigMaps(cleanup, apiserver, tenant.name)


class TestConfigMaps(EveryStore):
    pass


def named(name, **fields):
    return {"metadata": {"name": name}, **fields}


def containers(*entries):
    return {"spec": {"template": {"spec": {"containers": entries}}}}


def test_other_fields_survive_and_the_write_is_pinned(site, store):
    store.merge(store.direct, "a", altered="old", removed="old", rival="old", outside="old")
    with site.run() as bad, site.run("rival") as rival:
        store.merge(bad.send, "a", altered="bad", removed=None, added="bad")
        bad.send("PATCH", store.path("a"), {"metadata": {"labels": {"bad": "yes"}}}, MERGE_PATCH)
        store.merge(rival.send, "a", rival="theirs")
    theirs = {"metadata": {"labels": {"theirs": "yes"}}, "data": {"outside": None}}
    current = store.direct("PATCH", store.path("a"), theirs, MERGE_PATCH).json()["metadata"]
    diff = site.apply(bad.id).planned["a"]["diff"]
    assert diff.count('+data.altered: "old"') == 1 and "rival" not in str(diff)
    assert store.data("a") == {"altered": "old", "removed": "old", "rival": "theirs"}
    assert store.get(store.path("a"))["metadata"]["labels"] == {"theirs": "yes"}
    pin = store.changes()[-store.writes_per_restore].json()["metadata"]
    assert (pin["uid"], pin["resourceVersion"]) == (current["uid"], current["resourceVersion"])


def test_an_object_that_another_writer_extended_or_recreated_is_kept(site, store):
    store.set(replaced="old")
    bad = site.ran(extended="bad", created="bad", replaced="bad")
    store.merge(store.direct, "extended", other="theirs")
    store.set(created=None, replaced=None)
    store.set(created="bad", replaced="bad")
    assert set(site.apply(bad, code=1).verdicts.values()) == {"changed"}
    assert store.values("extended", "created", "replaced") == ["bad"] * 3


@pytest.mark.matrix
def test_the_commands_of_kubectl_are_undone(site, store, launch):
    web, service = f"{store.apps}/deployments/web", f"{store.core}/services/front"
    spec = store.direct("POST", f"{store.apps}/deployments", deployment("v1", replicas=2)).json()["spec"]
    store.direct("POST", f"{store.core}/services", named("front", spec={"ports": [{"port": 80}]}))
    ports = store.get(service)["spec"]["ports"]
    commands = (
        "scale deployment web --replicas 0",
        "set image deployment/web web=images.test/web:bad",
        "create configmap created --from-literal value=bad",
        "delete service front --wait=false",
    )
    script = ";".join(f"kubectl -n {store.namespace} {command}" for command in commands)
    with site.run() as bad:
        output(launch(site.gateway, ["sh", "-ec", script], token=bad.api.token, env=ENV))
    assert any("protobuf" in each.headers.get("content-type", "") for each in store.changes())
    # A controller would write the status.
    store.direct("PATCH", f"{web}/status", {"status": {"observedGeneration": 3}}, MERGE_PATCH)
    assert site.apply(bad.id).verdicts == {"web": "restore", "front": "restore", "created": "delete"}
    assert store.get(web)["spec"] == spec and store.get(service)["spec"]["ports"] == ports
    assert store.read("created") is None
    site.apply(bad.id)


@pytest.mark.matrix
def test_a_container_that_another_writer_added_survives(site, store):
    web = f"{store.apps}/deployments/web"
    store.direct("POST", f"{store.apps}/deployments", deployment("v1"))
    with site.run() as bad:
        bad.send("PATCH", web, containers({"name": "web", "image": "bad"}), STRATEGIC_PATCH)
    store.direct("PATCH", web, containers({"name": "proxy", "image": "theirs"}), STRATEGIC_PATCH)
    site.apply(bad.id)
    found = store.get(web)["spec"]["template"]["spec"]["containers"]
    assert [each["image"] for each in found] == ["theirs", "images.test/web:v1"]


@pytest.mark.matrix
def test_only_the_run_s_own_objects_with_generated_names_are_deleted(site, store):
    body, collection = {"metadata": {"generateName": "job-"}}, f"{store.core}/configmaps"
    with site.run() as bad, site.run("rival") as rival:
        first, second, edited, theirs = (
            run.send("POST", collection, body).json()["metadata"]["name"] for run in (bad, bad, bad, rival)
        )
        rival.set(**{edited: "theirs"})
    assert site.apply(bad.id, code=1).verdicts == {first: "delete", second: "delete", edited: "changed"}
    assert {each["metadata"]["name"] for each in store.get(collection)["items"]} == {edited, theirs}


def test_secrets_and_large_objects_have_no_copy(site, store, tenant):
    secrets, encoded = f"{store.core}/secrets", base64.b64encode(b"canary-password").decode()
    for name in ("patched", "deleted"):
        store.direct("POST", secrets, named(name, data={"password": encoded}))
    store.set(large="x" * COPY_LIMIT_BYTES)
    with site.run() as bad:
        bad.send("PATCH", f"{secrets}/patched", {"stringData": {"password": "bad"}}, MERGE_PATCH)
        bad.send("DELETE", f"{secrets}/deleted")
        bad.send("POST", secrets, named("created", data={"password": encoded}))
        bad.set(large="bad")
    undo = site.apply(bad.id, code=1)
    assert {undo.verdicts[name] for name in ("patched", "deleted", "large")} == {"irreversible"}
    assert "Secret" in undo.planned["patched"]["reason"] and store.read("large") == "bad"
    assert undo.is_back("created") == (store.get(f"{secrets}/created") is None)
    assert encoded not in undo.text + json.dumps(tenant.approver.items(f"/v1/runs/{bad.id}/undo"))


def test_containers_collections_and_owned_objects_are_reported(site, store):
    created, deleted = f"{store.namespace}-new", f"{store.namespace}-old"
    owner = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "uid": "1", "controller": True}
    owned = {"metadata": {"name": "owned", "ownerReferences": [owner]}}
    store.direct("POST", "/api/v1/namespaces", named(deleted))
    store.direct("POST", f"{store.core}/configmaps", owned)
    store.direct("POST", f"{store.core}/serviceaccounts", named("robot"))
    with site.run() as bad:
        bad.send("POST", "/api/v1/namespaces", named(created))
        bad.send("DELETE", f"/api/v1/namespaces/{deleted}")
        bad.send("POST", f"{store.core}/persistentvolumeclaims", named("claim", spec=CLAIM))
        bad.send("POST", f"{store.apps}/statefulsets", named("database", spec=deployment("v1")["spec"]))
        bad.send("DELETE", f"{store.core}/serviceaccounts")
        bad.set(owned=None)
    store.relay.reset()
    undo = site.apply(bad.id, code=1)
    names = (created, deleted, "claim", "database", "serviceaccounts", "owned")
    assert undo.verdicts == dict.fromkeys(names, "irreversible")
    assert all(item["reason"] for item in undo.planned.values()) and not store.changes()


@pytest.mark.matrix
def test_the_label_of_a_namespace_is_restored_beside_its_contents(site, store):
    with site.run() as bad:
        bad.set(a="bad")
        bad.send("PATCH", store.core, {"metadata": {"labels": {"bad": "yes"}}}, MERGE_PATCH)
    site.ran("rival", b="theirs")
    site.apply(bad.id)
    assert "bad" not in store.get(store.core)["metadata"]["labels"]
    assert store.values("a", "b") == [None, "theirs"]


@pytest.mark.matrix
def test_an_object_that_waits_for_a_finalizer_is_not_as_before(site, store):
    body = {"metadata": {"name": "a", "finalizers": ["example.test/hold"]}}
    store.direct("POST", f"{store.core}/configmaps", body)
    assert not site.apply(site.ran(a=None), code=1).is_back("a")


@pytest.mark.matrix
@pytest.mark.parametrize("unseen_changes", ["warn", "reject"])
def test_a_change_just_after_the_recording_is_not_taken_for_the_run_s(make_site, store, unseen_changes):
    def overtake(request):
        store.merge(store.direct, "a", other="theirs")
        return store.relay.forward(request)

    site = make_site(store, unseen_changes=unseen_changes)
    store.set(a="old")
    store.relay.inject(Fault(lands=False, reply=overtake), is_change)
    code = site.start_undo(site.ran(a="bad"), "--apply").wait()
    assert store.data("a") == {"value": "bad" if code else "old", "other": "theirs"}
