"""The events `job.stuck` and `job.unapplied` reach only the webhooks that list them."""

import itertools
import json

from approvals.rules.tenant import Run
from harness.api import HTTP
from jobs.workers.plain_worker import Worker, assign, change_arguments, read, retry_with_other_arguments

from .support import CONSOLE, freeze, wait_idle


def delivered(tenant, receiver, job):
    """Return all messages about a job. A later event shows that none is still to come."""
    receiver.wait_accepted(freeze(tenant.cluster, tenant.name))
    receiver.wait_accepted(freeze(tenant.cluster, tenant.name, frozen=False))
    wait_idle(tenant.cluster, receiver.name)
    return [receiver.verify(delivery) for delivery in receiver.about(job)]


def test_a_job_that_keeps_failing_sends_one_message(tenant, receivers):
    job = change_arguments(tenant, "ship-7")
    retry_with_other_arguments(tenant, job)

    [message] = delivered(tenant, receivers["jobs"], job)
    expected = {
        "tenant": tenant.name,
        "url": f"{CONSOLE}/ui/jobs/{job}",
        "run": job,
        "run_name": "ship-7",
        "reason": "other_arguments: pay",
    }
    assert message["type"] == "job.stuck"
    assert {name: message["data"].get(name) for name in expected} == expected
    assert delivered(tenant, receivers["all"], job) == []


def test_a_stale_step_sends_one_message_although_each_rejection_spends_a_key(tenant, receivers):
    job = assign(tenant, "edit")
    for _ in range(3):
        worker = Worker(tenant, job)
        if worker.begin("draft")["result"] is None:
            worker.record(end={"step": "draft", "result": "1"})
        finding = {"number": worker.send("save")["number"], "sends": 1, "kind": "spent", "status": 412}
        worker.record(end={"step": "save", "finding": finding, "stale": "1"})
        worker.fail()

    reasons = [message["data"]["reason"] for message in delivered(tenant, receivers["jobs"], job)]
    assert reasons == ["stale_step: draft"]


def test_a_watch_stream_shows_only_the_leases_and_runs_of_a_job(cluster, tenant):
    with HTTP.stream("GET", f"{cluster.urls[0]}/v1/watch", headers=tenant.auditor.headers) as stream:
        Worker(tenant, change_arguments(tenant, "ship-7")).release("pause")
        last = Run(tenant).acquire().lease["id"]
        lines = list(itertools.takewhile(lambda line: last not in line, stream.iter_lines()))

    batches = [json.loads(line.removeprefix("data:")) for line in lines if line.startswith("data:")]
    assert {event["type"] for batch in batches for event in batch} == {"granted", "ended", "run_over"}


def test_undone_work_outlasts_its_worker(tenant, receivers):
    denied = {"tool": "refund", "arguments": '{"cents": 900}', "state": "denied", "reason": "too much"}
    replaced = {"tool": "rename", "arguments": "{}", "state": "conflict", "is_written_later": True}
    jobs = {name: assign(tenant, name) for name in ("undone", "replaced", "whole")}
    worker = Worker(tenant, jobs["undone"])
    for invalid in ({"unapplied_calls": [denied | {"state": "<b>"}]}, {"unapplied_calls": [denied] * 101}):
        assert worker.api.send("POST", f"/v1/assignments/{jobs['undone']}/finish", invalid).status_code == 400

    # The first request stands for one whose response was lost.
    worker.api.call(
        "POST", f"/v1/assignments/{jobs['undone']}/finish", {"unapplied_calls": [denied, replaced]}
    )
    worker.release("finish", unapplied_calls=[denied, replaced])
    Worker(tenant, jobs["replaced"]).release("finish", unapplied_calls=[replaced])
    Worker(tenant, jobs["whole"]).release("finish")

    assert read(tenant, jobs["undone"])["unapplied_calls"] == [denied, replaced]
    listed = {job["job"]: job.get("unapplied_count") for job in tenant.auditor.items("/v1/assignments")}
    assert listed == {"undone": 1, "replaced": None, "whole": None}

    [message] = delivered(tenant, receivers["jobs"], jobs["undone"])
    assert (message["type"], message["data"]["reason"]) == ("job.unapplied", "unapplied_calls: 1")
    assert receivers["jobs"].about(jobs["replaced"]) == receivers["all"].about(jobs["undone"]) == []
