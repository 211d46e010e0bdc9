"""The paused, stuck and archived jobs of each release carry over, and get the current rules."""

import json
import shutil

import pytest

from harness import Api, wait_until

from .clock import SOON_AFTER_S, backdated
from .levels import wait_level_raised
from .releases import matrix_since, matrix_with
from .transparent.continued_jobs import ContinuedJobs
from .transparent.guarded_writes import GuardedWrites
from .transparent.ready_jobs import ReadyJobs
from .transparent.stopped_jobs import StoppedJobs
from .transparent.upstreams import Upstreams
from .transparent.waiting_jobs import PAUSED, WaitingJobs

# Each with the first feature level whose fixtures have its file.
LATER_KINDS = [
    (13, ContinuedJobs, "continued-jobs.json"),
    (14, ReadyJobs, "ready-jobs.json"),
    (15, GuardedWrites, "guarded-writes.json"),
    (18, StoppedJobs, "stopped-jobs.json"),
]
each_location = pytest.mark.parametrize("location", ["archived", "recent"])


@pytest.fixture
def cluster(unpack_node):
    cluster = unpack_node("archived-jobs.tar.xz")
    cluster.nodes[0].env |= backdated(SOON_AFTER_S)
    return cluster


@pytest.fixture
def records(cluster):
    return json.loads((cluster.directory / "jobs.json").read_text())


@pytest.fixture
def resume(release, cleanup):
    def run(cluster, histories):
        upstreams = Upstreams(cluster, cleanup)
        config = release.read_json("transparent-writes.json.xz")["config"]
        gateway = upstreams.gateway("gateway", config).start()
        for kind, record in histories:
            kind(cluster, gateway, upstreams, record).resume()

    return run


def assert_canceled(orchestrator, job):
    assert orchestrator.call("GET", f"/v1/assignments/{job['id']}")["state"] == "canceled"
    wait_until(
        "the leader has updated the archive",
        lambda: all(it["id"] != job["id"] for it in orchestrator.items("/v1/assignments", state="paused")),
    )

    body = {"job": job["job"], "strict": True, "write_set": [{"scope": "docs/a", "mode": "exclusive"}]}
    refused = orchestrator.send("POST", "/v1/assignments", body)
    assert refused.is_client_error and "canceled" in refused.json()["detail"], refused.text
    redone = orchestrator.call("POST", "/v1/assignments", body | {"redo": True})["id"]
    history = orchestrator.call("GET", f"/v1/assignments/{redone}")["history"]
    assert [entry["key"] for entry in history] == [entry["key"] for entry in job["history"]]
    orchestrator.call("POST", f"/v1/runs/{redone}/end", {"reason": "canceled"})


@matrix_since("0.1.5")
def test_jobs_in_the_archive_and_in_memory_are_listed_and_continue(cluster, records, release, resume):
    histories = [(WaitingJobs, record) for record in records.values()]
    for level, kind, name in LATER_KINDS:
        if release.level >= level:
            histories += [
                (kind, each) for each in json.loads((cluster.directory / name).read_text()).values()
            ]
    wait_level_raised(cluster.start())
    resume(cluster, histories)


@pytest.mark.matrix
@matrix_with("renewed-jobs.tar.xz")
def test_jobs_that_the_log_renews_are_listed_and_continue(unpack_node, resume):
    cluster = unpack_node("renewed-jobs.tar.xz")
    cluster.nodes[0].env |= backdated(SOON_AFTER_S)
    wait_level_raised(cluster.start())
    resume(cluster, [(WaitingJobs, json.loads((cluster.directory / "jobs.json").read_text()))])


@pytest.mark.matrix
@matrix_since("0.1.5")
@each_location
def test_a_continued_job_is_canceled_by_its_oldest_recorded_id(cluster, records, location, release):
    wait_level_raised(cluster.start())
    record = records[location]
    orchestrator = Api(cluster.urls, record["tokens"]["orchestrator"])
    first = orchestrator.send("POST", f"/v1/runs/{record['continued_ids'][0]}/end", {"reason": "canceled"})
    if location == "archived" and release.version == "0.1.5":
        # The archive of 0.1.5 has only a job's latest ID.
        assert first.is_client_error
        orchestrator.call("POST", f"/v1/runs/{record['continued_ids'][-1]}/end", {"reason": "canceled"})
    assert_canceled(orchestrator, record["jobs"]["continued"])


@pytest.mark.matrix
@matrix_since("0.1.5")
@each_location
def test_a_restore_cancels_paused_jobs(cluster, records, location):
    node, backup = cluster.nodes[0], cluster.directory / "cluster.backup"
    shutil.rmtree(node.data_dir)
    options = ["--config", node.write_config(), "--keep-tokens"]
    cluster.binaries.cli("cluster", "restore", backup, *options, env=node.env)
    wait_level_raised(cluster.start())

    orchestrator = Api(cluster.urls, records[location]["tokens"]["orchestrator"])
    for job in sorted(PAUSED):
        assert_canceled(orchestrator, records[location]["jobs"][job])
