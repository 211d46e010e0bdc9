"""The sagas and non-strict assignments that were open in 0.1.9 can still be ended."""

import json
import re
from contextlib import closing

import pytest
import ringfence

from harness import Api, Cluster, wait_until

from .clock import SOON_AFTER_S, backdated
from .levels import wait_level_raised
from .releases import RELEASES
from .state import assert_preserved, stable
from .stored import unpack_into
from .workload import lease_request

[RELEASE] = (each for each in RELEASES if each.version == "0.1.9")


def unpack(directory, binaries):
    cluster = unpack_into(Cluster(directory, binaries, 1), RELEASE, "open-work.tar.xz")
    cluster.nodes[0].env |= backdated(SOON_AFTER_S)
    return cluster


class Work:
    """One tenant's records. Each saga and each taken assignment has a token of the same name."""

    def __init__(self, cluster, tenant):
        record = json.loads((cluster.directory / "open-work.json").read_text())[tenant]
        self.sagas = {name: each["shown"] for name, each in record["sagas"].items()}
        self.leases = {name: each["lease"] for name, each in record["sagas"].items()}
        self.assignments, self.paused = record["assignments"], record["paused"]
        self.apis = {name: Api(cluster.urls, token) for name, token in record["tokens"].items()}
        self.orchestrator = self.apis["orchestrator"]

    def saga(self, name):
        return self.apis["approver"].call("GET", f"/v1/operations/{self.sagas[name]['id']}")

    def send(self, name, verb, body):
        return self.apis[name].send("POST", f"/v1/operations/{self.sagas[name]['id']}/{verb}", body)

    def path(self, name):
        return f"/v1/assignments/{self.assignments[name]['id']}"

    def state(self, name):
        return self.orchestrator.call("GET", self.path(name))["state"]


@pytest.fixture(scope="module")
def cluster(binaries, tmp_path_factory):
    """It is shared, so each test changes other objects."""
    with closing(unpack(tmp_path_factory.mktemp("open-work"), binaries)) as cluster:
        wait_level_raised(cluster.start())
        yield cluster


@pytest.fixture(params=["snapshot", "log"])
def work(request, cluster):
    return Work(cluster, request.param)


def test_doctor_lists_the_work_until_it_has_ended(binaries, tmp_path, cleanup):
    cluster = cleanup.enter_context(closing(unpack(tmp_path, binaries)))
    wait_level_raised(cluster.start())
    work = Work(cluster, "log")

    def listed():
        env = cluster.cli_env(work.apis["admin"].token) | cluster.nodes[0].env
        return set(re.findall(r"\b(?:op|run)_\w{26}", binaries.cli("doctor", env=env, check=False).stdout))

    sagas = {saga["id"] for name, saga in work.sagas.items() if name != "finished"}
    assignments = {each["id"] for each in work.assignments.values()}
    wait_until("doctor lists the open work", lambda: listed() == sagas | assignments)

    for name in ("queued", "approved"):
        work.send(name, "cancel", {}).raise_for_status()
    for name in ("running", "interrupted"):
        work.send(name, "complete", {"state": "failed"}).raise_for_status()
    for assignment in assignments:
        work.orchestrator.call("POST", f"/v1/runs/{assignment}/end", {"reason": "canceled"})
    wait_until("doctor lists nothing", lambda: not listed())


@pytest.mark.parametrize("name", ["queued", "approved"])
def test_a_saga_that_has_not_started_can_only_be_canceled(work, cluster, name):
    saga = work.saga(name)
    assert_preserved(stable(work.sagas[name]), saga)
    shown = cluster.cli("op", "show", saga["id"], token=work.apis["approver"].token).stdout
    assert f"saga/{name}/b" in shown
    if name == "approved":
        approval = work.apis[name].call("GET", f"/v1/approvals/{saga['approval']}")
        assert (approval["state"], approval.get("statement"), approval["step_statements"]) == (
            "approved",
            None,
            [],
        )

    start = work.send(name, "start", {"lease": work.leases[name]})
    assert (start.status_code, start.json()["error"]) == (409, "invalid_transition"), start.text
    assert work.send(name, "cancel", {}).json()["state"] == "canceled"


def test_the_executor_completes_a_running_saga(work):
    assert_preserved(stable(work.sagas["running"]), work.saga("running"))
    assert work.send("running", "complete", {"state": "succeeded"}).json()["state"] == "succeeded"


def test_a_saga_whose_lease_ends_is_unknown_until_a_person_resolves_it(work):
    work.apis["interrupted"].call("DELETE", f"/v1/leases/{work.leases['interrupted']}")
    wait_until("the saga is unknown", lambda: work.saga("interrupted")["state"] == "unknown")

    path, decision = (
        f"/v1/operations/{work.sagas['interrupted']['id']}",
        {"state": "failed", "evidence": "checked"},
    )
    assert work.apis["approver"].call("POST", f"{path}/resolve", decision)["state"] == "failed"


def test_a_non_strict_assignment_is_taken_and_finished_over_http(work):
    assert_preserved(work.assignments["reserved"], work.orchestrator.call("GET", work.path("reserved")))
    run = work.orchestrator.call("POST", f"{work.path('reserved')}/take", {})
    assert "strict_attempt" not in run["labels"]

    Api(work.orchestrator.urls, run["token"]).call("POST", f"{work.path('reserved')}/finish", {})
    work.apis["taken"].call("POST", f"{work.path('taken')}/finish", {})
    assert [work.state(name) for name in ("reserved", "taken")] == ["finished", "finished"]


def test_a_non_strict_assignment_never_becomes_a_job(work):
    assignment = work.assignments["unwanted"]["id"]
    client = ringfence.Client(work.orchestrator.urls, work.orchestrator.token)
    with client, pytest.raises(ringfence.Error, match="no history"), client.take(assignment):
        pytest.fail("the worker has started without a history")
    assert not work.orchestrator.call("GET", work.path("unwanted"))["history"]

    work.orchestrator.call("POST", f"/v1/runs/{assignment}/end", {"reason": "canceled"})
    body = {"job": "unwanted", "strict": True, "write_set": lease_request("job/unwanted")["write_set"]}
    for redo in (False, True):
        assert work.orchestrator.send("POST", "/v1/assignments", body | {"redo": redo}).status_code == 422
    work.orchestrator.call("POST", "/v1/assignments", body | {"job": "replacement"})


def test_a_paused_job_replays_its_step_with_its_read_positions(work):
    path = f"/v1/assignments/{work.paused['id']}"
    assert_preserved(work.paused, work.orchestrator.call("GET", path))
    path = f"/v1/assignments/{work.orchestrator.call('POST', f'{path}/continue', {})['id']}"
    worker = Api(
        work.orchestrator.urls, work.orchestrator.call("POST", f"{path}/take", {"strict": True})["token"]
    )

    event = {"begin": {"step": "reserve", "arguments": f"sha256:{0:064}"}}
    replayed = worker.call("POST", f"{path}/history", {"sequence": 3, "event": event})
    assert replayed["result"] == "7" and "http://shop.test" in replayed["read_positions"], replayed
    worker.call("POST", f"{path}/finish", {})
