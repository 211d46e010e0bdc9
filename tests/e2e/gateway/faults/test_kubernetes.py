"""kubectl, Helm and the Python client with faults before kube-apiserver, directly and under `exec`."""

import json
import sys
import threading

import pytest

from harness import wait_until

from ..collisions.actors import assert_stale
from ..collisions.kubernetes_testbed import APPLY, GET, HELM, KUBECTL, Namespace, deployment
from ..presets.exec_support import deny, operations, pending_approval
from .comparison import compare, observe
from .injector import LOST_REQUEST, LOST_RESPONSE, NETWORK_FAULTS, Fault, error, is_write

SCALE = f"{KUBECTL} scale deployment web --replicas"
SERVER_SIDE = f"{KUBECTL} apply --server-side --force-conflicts -f"
# A write that waits for another to settle fails its test.
NEVER_SETTLES = "settle_ms = 3600000"
APPEND = [{"op": "add", "path": "/spec/template/spec/containers/0/args/-", "value": "again"}]
PYTHON = """
import os, sys
from kubernetes import client, config
config.load_kube_config()
api, names = client.AppsV1Api(), ("web", os.environ["NS"])
if sys.argv[1] == "delete":
    api.delete_namespaced_deployment(*names)
else:
    web = api.read_namespaced_deployment(*names)
    web.spec.replicas += 1
    api.replace_namespaced_deployment(*names, web)
"""
FILES = {
    "program.py": PYTHON,
    "misspelt.yaml": json.dumps(deployment("v2", replcas=2)),
    "mistyped.yaml": json.dumps(deployment("v2", replicas="two")),
    "generated.yaml": json.dumps(deployment("v1") | {"metadata": {"generateName": "web-"}}),
    "chart/templates/web.yaml": json.dumps(deployment("v1") | {"metadata": {"name": "demo"}}),
}
COMMANDS = {
    "create": f"{KUBECTL} create deployment other --image=images.test/other",
    "generated-name": f"{KUBECTL} create -f generated.yaml",
    "apply": APPLY,
    "server-side": f"{SERVER_SIDE} v2.yaml",
    "replace": f"{KUBECTL} replace -f v2.yaml",
    "scale": f"{SCALE}=3",
    "json-patch": f"{KUBECTL} patch deployment web --type=json -p '{json.dumps(APPEND)}'",
    "delete": f"{KUBECTL} delete deployment web",
    "helm": f"{HELM} install demo ./chart",
    "python-replace": f"{sys.executable} program.py replace",
    "python-delete": f"{sys.executable} program.py delete",
}
# A resend of these has a second effect.
UNREPEATABLE = ("generated-name", "json-patch")


def status(code, message, *, retries=False, lands=False):
    """Return an error of the API server. client-go retries one that has `Retry-After`."""
    body = {"kind": "Status", "apiVersion": "v1", "status": "Failure", "message": message, "code": code}
    headers = {"Content-Type": "application/json"} | ({"Retry-After": "1"} if retries else {})
    return error(code, body, headers, lands=lands)


TIMED_OUT = "Timeout: request did not complete within the allotted timeout"
FAULTS = NETWORK_FAULTS | {
    "conflict": status(409, "the object has been modified"),
    "throttled": status(429, "Too many requests, please try again later.", retries=True),
    "leader-changed": status(500, "etcdserver: leader changed"),
    "504-before-landing": status(504, TIMED_OUT, retries=True),
    "504-after-landing": status(504, TIMED_OUT, retries=True, lands=True),
}
IN_CI = {
    ("generated-name", "lost-response"),
    ("json-patch", "throttled"),
    ("delete", "lost-request"),
}
CASES = [
    pytest.param(command, fault, marks=() if (command, fault) in IN_CI else pytest.mark.matrix)
    for command in COMMANDS
    for fault in FAULTS
    if not (command in UNREPEATABLE and fault.startswith("504"))
]


def changes_deployment(request):
    return is_write(request) and "/deployments" in request.path and "dryRun" not in request.path


class Site(Namespace):
    """A namespace with the Deployment `web`, whose relay injects faults. `options` go to the upstream."""

    def __init__(self, request, options=NEVER_SETTLES):
        super().__init__(request)
        self.upstream += f"\n{options}"
        self.files = {**self.files, **FILES}
        self.reset()

    def _start_relay(self):
        return self._fixture("make_injector")(self.forward, stall_s=4)

    def reset(self):
        self.relay.reset()
        for collection in (f"{self.apps}/deployments", f"{self.core}/secrets"):
            self.api.delete(collection).raise_for_status()
        body = deployment("v1")
        body["spec"]["template"]["spec"]["containers"][0]["args"] = ["once"]
        self.create(f"{self.apps}/deployments", body)

    def effects(self):
        """Count the creations, changes and deletions of Deployments since the reset."""
        items = self.api.get(f"{self.apps}/deployments").json()["items"]
        return abs(sum(each["metadata"]["generation"] for each in items) - 1)

    def run_both_ways(self, command, fault, matches=changes_deployment, **options):
        """Return the outcomes of a direct call and of a call under `exec`."""

        def run(actor):
            self.reset()
            injection = self.relay.inject(fault, matches, **options)
            return observe(actor.attempt(command), injection, self.effects)

        return run(self.direct()), run(self.agent)

    def states(self):
        return [each["state"] for each in operations(self.tenant)]


@pytest.fixture
def site(request):
    return Site(request)


@pytest.mark.matrix
@pytest.mark.parametrize(("command", "fault"), CASES)
def test_a_fault_is_never_worse(request, command, fault):
    site = Site(request, "settle_ms = 1000\n" + ("timeout_ms = 3000" if FAULTS[fault].stalls else ""))
    compare(*site.run_both_ways(COMMANDS[command], FAULTS[fault]))


@pytest.mark.matrix
@pytest.mark.parametrize("nth", [1, 2], ids=["create", "update"])
@pytest.mark.parametrize("fault", ["lost-response", "throttled", "leader-changed", "504-after-landing"])
def test_a_fault_in_the_record_of_a_release_is_never_worse(request, fault, nth):
    def is_record(sent):
        return is_write(sent) and "/secrets" in sent.path and "dryRun" not in sent.path

    site = Site(request, "settle_ms = 1000")
    compare(*site.run_both_ways(COMMANDS["helm"], FAULTS[fault], is_record, nth=nth))


@pytest.mark.matrix_except("json-patch-True")
@pytest.mark.parametrize("lands", [True, False])
@pytest.mark.parametrize("command", UNREPEATABLE)
def test_a_retry_that_could_have_a_second_effect_is_not_sent(site, command, lands):
    fault = status(504, TIMED_OUT, retries=True, lands=lands)
    direct, fenced = site.run_both_ways(COMMANDS[command], fault)
    assert (direct.succeeded, direct.effects) == (True, 1 + lands)
    assert (fenced.succeeded, fenced.effects) == (False, lands)
    assert "outcome_unknown" in fenced.output
    assert "may have taken effect despite the upstream's error" in fenced.output
    assert "ask a person to check the upstream" in fenced.output


@pytest.mark.matrix
@pytest.mark.parametrize("unseen_changes", ["reject", "warn"])
def test_a_resend_does_not_undo_an_outside_change(request, unseen_changes):
    site = Site(request, "settle_ms = 2000")
    site.unseen_changes = unseen_changes

    def scale_down():
        site.patch(site.path, {"spec": {"replicas": 0}})

    compare(*site.run_both_ways(f"{SCALE}=3", LOST_RESPONSE, meanwhile=scale_down))
    assert site.field("spec.replicas") == 0


@pytest.mark.matrix
def test_kubectl_does_not_retry_a_denial_as_a_conflict(site):
    site.tenant.set_rules({"scope": "k8s/**", "approval": "per_operation"})
    scale = site.agent.start(f"{SCALE}=3")
    deny(site.tenant, pending_approval(site.tenant), "release freeze")
    assert scale.wait(30) == 1 and "release freeze" in scale.stderr
    assert (site.effects(), site.states()) == (0, ["canceled"])


def give_up_on(site, command, matches=changes_deployment):
    """Run a command whose write lands, and that is gone before the response arrives, as after a timeout."""
    has_left = threading.Event()

    def respond_late(_):
        has_left.wait(60)
        return next(reply for sent, reply in site.relay.exchanges if matches(sent))

    injection = site.relay.inject(Fault(lands=True, reply=respond_late), matches)
    process = site.agent.start(f"{command} & until [ -e landed ]; do sleep 0.1; done; kill $!")
    wait_until("the write has landed", injection.fired.is_set)
    (site.agent.home / "landed").touch()
    process.wait()
    has_left.set()
    wait_until("the write has finished", lambda: site.states() == ["succeeded"])


READS = {"object": GET, "table": f"{KUBECTL} get deployment web", "list": f"{KUBECTL} get deployments"}


@pytest.mark.matrix
@pytest.mark.parametrize("rival", ["run", "outside"])
@pytest.mark.parametrize("read", READS)
def test_scaling_again_after_a_later_change_is_a_new_write(site, read, rival):
    site.unseen_changes = "reject" if read == "object" else "warn"
    give_up_on(site, f"{SCALE}=3")
    (site.rival if rival == "run" else site.direct()).run(f"{SCALE}=0")
    script = f"{READS[read]}; {SCALE}=3"
    if read == "object":
        # A second read of the object counts only after a rejection.
        assert_stale(site.agent.attempt(script), "Its later read does not count")
    assert "scaled" in site.agent.run(script)
    assert site.field("spec.replicas") == 3


@pytest.mark.matrix
def test_scaling_again_without_a_read_is_rejected_and_not_swallowed(site):
    give_up_on(site, f"{SCALE}=3")
    site.rival.run(f"{SCALE}=0")
    again = site.agent.attempt(f"{SCALE}=3")
    assert again.returncode == 1 and "stale_version" in again.stderr, again
    assert site.field("spec.replicas") == 0


@pytest.mark.matrix
@pytest.mark.parametrize("command", [*UNREPEATABLE, "scale"])
def test_a_retry_without_a_later_change_is_replayed(site, command):
    give_up_on(site, COMMANDS[command])
    site.agent.run(COMMANDS[command])
    assert (site.effects(), len(site.relay.landed(changes_deployment))) == (1, 1)


@pytest.mark.matrix
def test_the_retry_of_a_secret_succeeds_although_its_response_is_not_stored(site):
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "key"}, "stringData": {"a": "b"}}
    site.files["secret.yaml"] = json.dumps(secret)
    give_up_on(site, f"{SERVER_SIDE} secret.yaml", is_write)
    assert site.agent.run(f"{SERVER_SIDE} secret.yaml") == "secret/key serverside-applied"


NO_MERGE_KEY = {"spec": {"template": {"spec": {"containers": [{"image": "images.test/web:v2"}]}}}}
MISTAKES = {
    "field not declared in schema": f"{SERVER_SIDE} misspelt.yaml",
    "expected numeric": f"{SERVER_SIDE} mistyped.yaml",
    "does not contain declared merge key": f"{KUBECTL} patch deployment web -p '{json.dumps(NO_MERGE_KEY)}'",
    "resourceVersion should not be set": f"{KUBECTL} get deployment web -o json"
    " | kubectl create --raw /apis/apps/v1/namespaces/$NS/deployments -f -",
}


@pytest.mark.matrix
@pytest.mark.parametrize("message", MISTAKES)
def test_a_mistake_with_status_500_does_not_hold_back_its_correction(site, message):
    direct = site.direct().attempt(MISTAKES[message])
    assert message in direct.stderr and site.relay.exchanges[-1][1].status == 500
    site.relay.reset()
    fenced = site.agent.attempt(MISTAKES[message])
    assert (fenced.returncode, fenced.stderr) == (direct.returncode, direct.stderr)
    assert len(site.relay.landed(changes_deployment)) == 1 and "unknown" not in site.states()
    site.agent.run(COMMANDS["server-side"])
    assert site.tag() == "v2"


@pytest.mark.matrix
@pytest.mark.parametrize("command", ["create", "delete", *UNREPEATABLE])
def test_a_write_that_a_broken_webhook_stopped_can_be_repeated(site, command):
    name, hooks = site.env["NS"], "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations"
    rule = {"operations": ["*"], "apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments"]}
    hook = {
        "name": "policy.example.test",
        "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
        # The service does not exist, so the API server connects to nothing.
        "clientConfig": {"service": {"name": "missing", "namespace": name}},
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": name}},
        "rules": [rule],
    }

    def is_broken():
        return site.api.delete(site.path, params={"dryRun": "All"}).status_code == 500

    site.create(hooks, {"metadata": {"name": name}, "webhooks": [hook]})
    wait_until("the webhook applies", is_broken)
    assert "failed calling webhook" in site.agent.attempt(COMMANDS[command]).stderr
    assert "unknown" not in site.states()
    site.api.delete(f"{hooks}/{name}").raise_for_status()
    wait_until("the webhook is gone", lambda: not is_broken())
    site.agent.run(COMMANDS[command])
    assert site.effects() == 1


@pytest.mark.matrix
@pytest.mark.parametrize(
    "fault",
    [status(500, "etcdserver: request timed out"), LOST_REQUEST],
    ids=["etcd timeout", "lost request"],
)
def test_a_write_that_may_still_land_holds_back_the_next(site, fault):
    site.relay.inject(fault, changes_deployment)
    assert site.agent.attempt(COMMANDS["json-patch"]).returncode == 1
    assert site.states() == ["unknown"]
    site.rival.start(f"{SCALE}=0")
    wait_until("the next write waits", lambda: "queued" in site.states())
    assert site.effects() == 0


@pytest.mark.matrix
@pytest.mark.parametrize("command", ["create", "apply", "replace", "scale", "delete"])
def test_a_write_that_has_landed_does_not_hold_back_the_next(site, command):
    injection = site.relay.inject(LOST_RESPONSE, changes_deployment)
    site.agent.attempt(COMMANDS[command])
    assert injection.fired.is_set() and site.effects() == 1
    name = "other" if command == "create" else "web"
    site.rival.run(f"{KUBECTL} delete deployment {name} --ignore-not-found --request-timeout=20s")
