"""Related objects go back together or not at all. The real controllers react to each undo."""

import json
from contextlib import contextmanager

import pytest

from harness import wait_until

from ..effects.support import held
from ..faults.injector import error, matching
from ..presets.exec_support import approve, output
from ..real.apiserver import ENV
from .damage import damage
from .incident import Incident
from .namespace import Editor, Namespace, owned_by, pods, service, workload
from .site import Report
from .stores import Bucket, is_change

WEB, OLD, NEW = "deployments/web", "configmaps/old", "configmaps/new"
DATA = {"value": "precious"}
SEEDS = [pytest.param(seed, marks=pytest.mark.matrix if seed < 4 else pytest.mark.long) for seed in range(60)]


@pytest.fixture
def store(cleanup, apiserver, controllers, tenant):
    namespace = Namespace(cleanup, apiserver, tenant.name)
    # The shared server has few cluster IPs.
    cleanup.callback(namespace.direct, "DELETE", namespace.url("services"))
    return namespace


@pytest.fixture
def person(store):
    return Editor(store, store.direct)


@pytest.fixture
def bad_run(site, store):
    @contextmanager
    def run():
        with site.run() as writer:
            yield writer.id, Editor(store, writer.send)

    return run


@pytest.fixture
def shell(site, store, launch, tmp_path):
    """Run a script beside these files under `exec`, and return its ended run."""

    def run(script, files=None):
        for name, content in (files or {}).items():
            file = tmp_path / "home" / name
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(json.dumps(content))

        env = ENV | {"NS": store.namespace}
        with site.run() as writer:
            output(launch(site.gateway, ["sh", "-ec", script], token=writer.api.token, env=env))
        return writer.id

    return run


@pytest.fixture
def repointed(person, bad_run):
    """A run that has given a Deployment a new ConfigMap."""
    person.create(OLD, data=DATA)
    person.create(WEB, spec=workload("web", OLD))
    with bad_run() as (run, bad):
        bad.create(NEW)
        bad.patch(WEB, spec=pods(NEW))
    return run


def undo_that_changes_nothing(site, run, *options):
    left = site.store.state()
    undo = Report(site.start_undo(run, "--apply", *options))
    assert site.store.state() == left and undo.code == 1
    return undo


def manifest(kind, name, api_version="v1", **fields):
    return {"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, **fields}


def image(store):
    return store.find(WEB)["spec"]["template"]["spec"]["containers"][0]["image"]


@pytest.mark.parametrize("seed", SEEDS)
def test_a_seeded_incident_gets_no_worse(make_site, store, seaweedfs, tenant, cleanup, seed):
    bucket = Bucket(cleanup, seaweedfs, tenant.name)
    site = make_site(store, bucket, unseen_changes="warn")
    incident = Incident(site, store, bucket, seed)
    original = incident.world()
    run = incident.run()
    left = incident.world()

    undo = Report(site.start_undo(run, "--apply", *incident.scope(run)))
    found = incident.world()
    assert not damage(left, found)
    assert undo.summary["objects"] and all(map(undo.is_back, undo.applied))
    if incident.is_reversible:
        assert found == original != left and undo.code == 0


@pytest.mark.matrix
def test_a_reclaim_policy_is_restored_only_if_that_erases_nothing(site, store, person, bad_run, tmp_path):
    data, volume = tmp_path / "volume", f"persistentvolumes/{store.namespace}"
    claim = "persistentvolumeclaims/data"
    size, modes = {"storage": "1Gi"}, {"accessModes": ["ReadWriteOnce"], "storageClassName": store.namespace}
    delete, retain = ({"persistentVolumeReclaimPolicy": each} for each in ("Delete", "Retain"))
    data.mkdir()

    def wait_for(phase):
        wait_until(f"the volume is {phase}", lambda: store.find(volume)["status"]["phase"] == phase, 60)

    person.create(volume, spec={"capacity": size, "hostPath": {"path": str(data)}} | modes | retain)
    wait_for("Available")
    person.create(claim, spec={"resources": {"requests": size}} | modes)
    wait_for("Bound")
    with bad_run() as (run, bad):
        bad.patch(volume, spec=delete)
    site.apply(run)
    assert store.find(volume)["spec"].items() >= retain.items()

    person.patch(volume, spec=delete)
    with bad_run() as (run, bad):
        bad.patch(volume, spec=retain)
        bad.delete(claim)
    wait_for("Released")
    for options in ([], ["--include-held"]):
        undo = site.apply(run, *options, code=1)
        assert data.exists() and store.find(volume)["spec"].items() >= retain.items()
        assert "reclaim policy" in undo.planned[store.namespace]["reason"]


@pytest.mark.matrix
def test_a_new_owner_is_deleted_only_if_its_dependent_is_released(site, store, person, bad_run):
    person.create("secrets/password", stringData=DATA)
    person.create(OLD, data=DATA)
    with bad_run() as (run, bad):
        for name, owned in (("web", "secrets/password"), ("api", OLD)):
            bad.patch(owned, metadata=owned_by(bad.create(f"deployments/{name}", spec=workload(name))))

    undo = site.apply(run, code=1)
    assert store.state().keys() == {WEB, OLD, "secrets/password"} and undo.held == {"web"}


@pytest.mark.matrix
def test_a_restored_object_is_linked_to_its_restored_owner(site, store, person, bad_run):
    person.create(OLD, owned_by(person.create(WEB, spec=workload("web", OLD))), data=DATA)
    original = store.state()
    with bad_run() as (run, bad):
        bad.delete(OLD, WEB)

    site.apply(run)
    assert store.state() == original
    assert not site.apply(run).applied


@pytest.mark.matrix
def test_a_recreated_owner_has_a_warning_of_its_collected_dependents(site, store, person, bad_run):
    person.create(OLD, owned_by(person.create(WEB, spec=workload("web"))), data=DATA)
    with bad_run() as (run, bad):
        bad.patch(WEB, spec=pods(image="bad"))
        bad.create(NEW)
    assert "warning" not in site.apply(run).text

    with bad_run() as (run, bad):
        bad.delete(WEB)
    assert not store.state()
    for report in (site.plan(run), site.apply(run)):
        assert "does not restore the dependents" in report.text
    assert store.state().keys() == {WEB}


@pytest.mark.matrix
def test_an_object_whose_owner_is_gone_is_printed_instead(site, person, bad_run, store):
    person.create(OLD, owned_by(person.create(WEB, spec=workload("web"))), data=DATA)
    with bad_run() as (run, bad):
        bad.delete(OLD)
    person.delete(WEB)

    assert undo_that_changes_nothing(site, run).planned["old"]["has_copy"]
    assert (
        json.loads(output(site.cli("run", "undo", run, "--print-copy", store.resource(OLD))))["data"] == DATA
    )


@pytest.mark.matrix
def test_an_object_whose_owner_cannot_be_read_is_held_back(site, person, bad_run, store):
    person.create(OLD, owned_by(person.create(WEB, spec=workload("web"))), data=DATA)
    with bad_run() as (run, bad):
        bad.delete(OLD)
    store.relay.inject(error(403), matching("GET", WEB), times=100)
    assert site.plan(run).held == {"old"}


@pytest.mark.matrix
def test_a_rotated_secret_stays_in_use(site, store, person, bad_run):
    person.create("secrets/old", stringData=DATA)
    person.create(WEB, spec=workload("web", "secrets/old"))
    with bad_run() as (run, bad):
        bad.create("secrets/new", stringData=DATA)
        bad.patch(WEB, spec=pods("secrets/new"))
        bad.delete("secrets/old")

    assert undo_that_changes_nothing(site, run).held == {"web", "new"}
    assert not output(site.cli("run", "undo", run, "--print-copy", store.resource("secrets/old")), 1)


def test_a_statefulset_keeps_its_objects_until_a_person_includes_them(site, store, bad_run):
    with bad_run() as (run, bad):
        bad.create("secrets/password", stringData=DATA)
        bad.create("secrets/unrelated", stringData=DATA)
        bad.create("services/front", spec=service("database"))
        bad.create("statefulsets/db", spec=workload("database", "secrets/password"))

    printed = output(site.cli("run", "undo", run, "--apply"), 1)
    assert store.state().keys() == {"secrets/password", "services/front", "statefulsets/db"}
    assert f"held back {store.resource('secrets/password')}: " in printed and "--include-held" in printed

    site.apply(run, "--include-held", code=1)
    assert store.state().keys() == {"statefulsets/db"}


@pytest.mark.matrix
@pytest.mark.parametrize("is_fixed", [True, False])
def test_a_generated_configmap_stays_with_its_deployment(site, store, shell, is_fixed):
    def apply(tag):
        kustomization = {
            "resources": ["web.json"],
            "images": [{"name": "v1", "newTag": tag}],
            "configMapGenerator": [{"name": "old", "literals": [f"value={tag}"]}],
        }
        web = manifest("Deployment", "web", "apps/v1", spec=workload("web", OLD))
        files = {"kustomization.yaml": kustomization, "web.json": web}
        return shell("kubectl -n $NS apply --validate=false -k .", files)

    apply("good")
    original, run = store.state(), apply("bad")
    if is_fixed:
        shell("kubectl -n $NS set image deployment/web main=fixed")
        assert len(undo_that_changes_nothing(site, run).held) == 1
    else:
        site.apply(run)
        assert store.state() == original


@pytest.mark.matrix
@pytest.mark.parametrize("obstacle", [None, "scope", "admission"])
def test_a_renamed_node_port_service_keeps_one_of_its_names(site, store, person, bad_run, obstacle):
    [port] = person.create("services/old", spec=service("web"))["spec"]["ports"]
    original = store.state()
    with bad_run() as (run, bad):
        bad.delete("services/old")
        bad.create("services/new", spec=service("web", port["nodePort"]))

    if obstacle == "scope":
        assert undo_that_changes_nothing(site, run, "--scope", store.resource("services/new")).held == {"new"}
    elif obstacle == "admission":
        forbid_new_services(store)
        assert undo_that_changes_nothing(site, run).held == {"new"}
    else:
        site.apply(run)
        assert store.state() == original


def forbid_new_services(store):
    base, metadata = "/apis/admissionregistration.k8s.io/v1", {"name": store.namespace}
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["services"]}
    check = {"expression": f"request.namespace != '{store.namespace}'"}
    policy = {"matchConstraints": {"resourceRules": [rule]}, "validations": [check]}
    binding = {"policyName": store.namespace, "validationActions": ["Deny"]}
    store.direct("POST", f"{base}/validatingadmissionpolicies", {"metadata": metadata, "spec": policy})
    store.direct("POST", f"{base}/validatingadmissionpolicybindings", {"metadata": metadata, "spec": binding})

    url, probe = f"{store.url('services')}?dryRun=All", manifest("Service", "probe", spec=service("web"))
    wait_until("the policy applies", lambda: "denied" in store.api.post(url, json=probe).text, 30)


@pytest.mark.matrix
def test_a_scope_must_cover_a_whole_group(site, store, repointed):
    scopes = [f"--scope={store.resource(address)}" for address in (WEB, NEW)]
    for scope in scopes:
        assert "outside the scope" in undo_that_changes_nothing(site, repointed, scope).text
    site.apply(repointed, *scopes)


@pytest.mark.matrix
@pytest.mark.parametrize("during_approval", [False, True])
@pytest.mark.parametrize("change", ["names", "is owned", "prunes"])
def test_a_later_writer_s_objects_hold_a_group_back(
    site, store, person, tenant, repointed, change, during_approval
):
    if during_approval:
        process = site.start_undo(repointed, "--apply", "--token", tenant.orchestrator.token)
        approval = held(tenant, process)

    if change == "names":
        person.create("deployments/theirs", spec=workload("theirs", NEW))
    elif change == "is owned":
        person.create("secrets/theirs", owned_by(store.find(NEW)), stringData=DATA)
    else:
        person.delete(OLD)

    if during_approval:
        left = store.state()
        approve(tenant, approval)
        assert Report(process).code == 1 and store.state() == left
    else:
        assert undo_that_changes_nothing(site, repointed).held == {"web", "new"}


@pytest.mark.matrix
def test_a_later_owner_of_one_of_the_run_s_objects_stays(site, store, person, bad_run):
    person.create(OLD, data={"role": "web"})
    with bad_run() as (run, bad):
        bad.patch(OLD, data={"value": "bad"})
        owner = bad.create(WEB, spec=workload("web"))
    person.patch(OLD, metadata=owned_by(owner))
    assert "web" in undo_that_changes_nothing(site, run).held


@pytest.mark.matrix
@pytest.mark.parametrize(("status", "expected"), [(403, set()), (500, {"web", "new"})])
def test_the_search_for_dependents_skips_only_forbidden_kinds(site, store, repointed, status, expected):
    store.relay.inject(error(status), matching("GET", r"/secrets\?"), times=100)
    assert site.plan(repointed).held == expected


@pytest.mark.matrix
def test_a_group_is_not_started_if_a_dry_run_fails(site, store, person, bad_run):
    person.create(WEB, spec=workload("web"))
    person.create("services/web", spec=service("web"))
    with bad_run() as (run, bad):
        bad.delete(WEB)
        bad.create(WEB, spec=workload("other"))
        bad.patch("services/web", spec={"selector": {"app": "other"}})

    left = store.state()
    assert "field is immutable" in output(site.cli("run", "undo", run))
    output(site.cli("run", "undo", run, "--apply"), 1)
    assert store.state() == left


@pytest.mark.matrix
@pytest.mark.parametrize(("creator", "verdict"), [("run", "restore"), ("person", "irreversible")])
def test_a_quota_blocks_a_write_unless_an_earlier_step_deletes_it(
    site, store, person, bad_run, creator, verdict
):
    limit = {"configmaps": "0"}
    person.create(OLD, data=DATA)
    with bad_run() as (run, bad):
        bad.delete(OLD)
        (bad if creator == "run" else person).create("resourcequotas/none", spec={"hard": limit})
    person.patch("resourcequotas/none/status", status={"hard": limit, "used": limit})

    url, probe = f"{store.url('configmaps')}?dryRun=All", manifest("ConfigMap", "probe")
    wait_until("the quota applies", lambda: "exceeded quota" in store.api.post(url, json=probe).text, 30)
    assert site.plan(run).verdicts["old"] == verdict


@pytest.mark.matrix
@pytest.mark.parametrize("needed", ["serviceaccounts/old", "services/old"])
def test_no_reference_is_restored_to_an_object_that_another_writer_deleted(site, person, bad_run, needed):
    def route(name):
        return {"defaultBackend": {"service": {"name": name, "port": {"number": 80}}}}

    person.create("serviceaccounts/old")
    person.create("services/old", spec=service("web"))
    person.create("ingresses/front", spec=route("old"))
    person.create(WEB, spec=workload("web"))
    person.patch(WEB, spec={"template": {"spec": {"serviceAccountName": "old"}}})
    with bad_run() as (run, bad):
        bad.patch(WEB, spec={"template": {"spec": {"serviceAccountName": "new"}}})
        bad.patch("ingresses/front", spec=route("new"))

    person.delete(needed)
    assert site.plan(run).held == {"front" if needed == "services/old" else "web"}


@pytest.mark.matrix
def test_a_budget_does_not_abort_an_undo(site, store, tenant):
    store.set(a="old", b="old")
    run = site.ran(a="bad", b="bad")
    tenant.set_rules({"scope": "k8s/**", "approval_after": 1})
    site.apply(run)
    assert store.values("a", "b") == ["old", "old"]


@pytest.mark.matrix
def test_nothing_is_deleted_after_a_failure_and_a_rerun_continues(site, store, person, bad_run):
    person.create(OLD, data=DATA)
    person.create(WEB, spec=workload("web", OLD))
    original = store.state()
    with bad_run() as (run, bad):
        bad.create("configmaps/unrelated")
        bad.delete(OLD)
        bad.create(NEW)
        bad.patch(WEB, spec=pods(NEW))

    store.relay.inject(error(403), lambda request: is_change(request) and WEB in request.path)
    outcomes = site.apply(run, code=1).outcomes
    assert outcomes == {"old": "restored", "web": "failed", "new": "skipped", "unrelated": "skipped"}
    site.apply(run)
    assert store.state() == original


@pytest.mark.matrix
def test_a_new_workload_is_deleted_in_reverse_order_despite_its_replica_set(site, store, bad_run):
    with bad_run() as (run, bad):
        bad.create(NEW)
        bad.create(WEB, spec=workload("web", NEW))
        bad.create("services/front", spec=service("web"))
    wait_until("the controller has reacted", lambda: store.find("replicasets")["items"], 60)
    assert list(site.apply(run).outcomes) == ["front", "web", "new"] and not store.state()


@pytest.mark.matrix
def test_a_cron_job_comes_back_without_its_jobs(site, store, person, bad_run):
    job = pods()
    job["template"]["spec"]["restartPolicy"] = "Never"
    owner = person.create("cronjobs/nightly", spec={"schedule": "@daily", "jobTemplate": {"spec": job}})
    person.create("jobs/last", owned_by(owner, controller=True), spec=job)
    with bad_run() as (run, bad):
        bad.delete("jobs/last?propagationPolicy=Background", "cronjobs/nightly")
    assert site.apply(run, code=1).outcomes == {"nightly": "restored"}


@pytest.mark.matrix
@pytest.mark.parametrize("selector", [None, {"app": "web"}])
def test_endpoints_that_no_selector_makes_again_are_reported(site, person, bad_run, selector):
    person.create("services/db", spec={"ports": [{"port": 80}], "selector": selector})
    person.create("endpoints/db", subsets=[{"addresses": [{"ip": "192.0.2.1"}], "ports": [{"port": 80}]}])
    with bad_run() as (run, bad):
        bad.delete("services/db")
    undo = site.apply(run, code=0 if selector else 1)
    assert undo.is_back("db") and ("Endpoints" in undo.text) == (selector is None)


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("version", "metric", "code"), [("v1", "memory", 1), ("v1", "cpu", 0), ("v2", "memory", 0)]
)
def test_the_lost_metrics_of_an_autoscaler_are_reported(site, store, person, version, metric, code):
    address = "horizontalpodautoscalers/web"
    resource = {"name": metric, "target": {"type": "Utilization", "averageUtilization": 50}}
    target = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}
    spec = {
        "scaleTargetRef": target,
        "maxReplicas": 3,
        "metrics": [{"type": "Resource", "resource": resource}],
    }
    original = person.create(address, spec=spec)["spec"]
    with site.run() as bad:
        bad.send("DELETE", store.url(address).replace("/v2/", f"/{version}/"))

    lost = site.apply(bad.id, code=code).planned["web"].get("lost", "")
    assert ("metrics" in lost) == (store.find(address)["spec"] != original) == bool(code)


@pytest.mark.matrix
def test_restored_fields_return_to_their_managers(site, store, bad_run):
    def apply(manager, key, value):
        body = manifest("ConfigMap", "old", data={key: value})
        headers = {"Content-Type": "application/apply-patch+yaml"}
        return store.api.patch(
            f"{store.url(OLD)}?fieldManager={manager}", json=body, headers=headers
        ).status_code

    assert [apply("ann", "a", "good"), apply("bob", "b", "good")] == [201, 200]
    with bad_run() as (run, bad):
        bad.patch(OLD, data={"a": "bad", "b": "bad"})

    undo = site.apply(run)
    assert site.plan(undo.summary["undo_run"]).verdicts == {"old": "restore"}
    assert [apply("bob", "a", "next"), apply("ann", "a", "next"), apply("bob", "b", "next")] == [
        409,
        200,
        200,
    ]


@pytest.fixture
def release(shell):
    spec = workload("web")
    spec["template"]["spec"]["containers"][0]["image"] = "{{ .Values.image }}"
    files = {
        "chart/Chart.yaml": {"apiVersion": "v2", "name": "shop", "version": "1.0.0"},
        "chart/templates/web.yaml": manifest("Deployment", "web", "apps/v1", spec=spec),
    }
    return shell("helm -n $NS install shop chart --set image=good", files)


@pytest.mark.matrix
def test_a_helm_install_is_undone(site, store, release):
    site.apply(release)
    assert not store.state()


@pytest.mark.matrix
@pytest.mark.parametrize(
    "command", ["set image deployment/web main=bad", "delete deployment web --wait=false"]
)
def test_helm_upgrades_a_restored_object(site, store, shell, release, command):
    change = shell(f"kubectl -n $NS get deployment web -o yaml; kubectl -n $NS {command}")
    assert "helm rollback" not in site.apply(change).text
    assert image(store) == "good"
    shell("helm -n $NS upgrade shop chart --set image=next")
    assert image(store) == "next"


@pytest.mark.matrix
def test_a_helm_upgrade_gets_a_rollback_command_that_works(site, store, shell, release):
    undo = site.apply(shell("helm -n $NS upgrade shop chart --set image=bad"), code=1)
    [command] = (item["command"] for item in undo.planned.values() if "command" in item)
    assert command == f"helm rollback shop 1 -n {store.namespace}" and image(store) == "good"
    shell(f"{command}; helm -n $NS upgrade shop chart --reuse-values")
    assert image(store) == "good"
